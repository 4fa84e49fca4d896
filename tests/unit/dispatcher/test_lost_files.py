"""After a restore or recovery, nodes retain what the store lacks, and operators see it."""

import msgspec
import pytest

from strongroom.cluster.backup.lost import LostVersions, findings
from strongroom.cluster.control.operations.rollouts import RolloutStatus
from strongroom.cluster.control.rules import responses
from strongroom.cluster.control.rules.recovery.restored import is_paused
from strongroom.cluster.dispatcher import lost_reports
from strongroom.cluster.dispatcher.lost_reports import LostReports
from strongroom.cluster.features.hook_programs.lost_credentials import LostCredentials
from strongroom.cluster.hook.directory import HookDirectory
from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.api.lost import Discard
from strongroom.cluster.protocol.api.service_specs import HealthDraft, UpdateDraft
from strongroom.cluster.protocol.errors import NotFound, PermissionDenied
from strongroom.cluster.protocol.ids import FORMER_MANAGER, ManagerId
from strongroom.cluster.store.records.cluster import CLUSTER_ID
from tests.unit.control.duties.rotation_steps import in_overlap
from tests.unit.control.lab import ADMIN, AUDITOR, DEPLOYER, drafted
from tests.unit.control.operations.rotating import FakeRotations, schedule
from tests.unit.control.restored_lab import FORMER, begin_incarnation
from tests.unit.control.rotation_lab import EVERY_S, RotationLab
from tests.unit.dispatcher.held_files import (
    GONE,
    call_unadmitted,
    connected,
    held,
    move,
    operations,
)
from tests.unit.dispatcher.lab import DispatchLab, Talk


async def test_file_of_a_detached_secret_has_a_command_that_removes_it(lab):
    """The previous spec still refers to the secret, but no rotation reaches the node."""
    node_id = await lab.running("db")
    await begin_incarnation(lab, is_restore=False)
    async with connected(lab, node_id, held(lab, "db", 2)):
        (row,) = operations(lab).list(ADMIN)["lost"]
        assert "--discard" not in row["detail"]
        await lab.services.update(lab.context(), "red", drafted("red"))
        for outcome in ("must be rotated", "not assigned"):
            (row,) = operations(lab).list(ADMIN)["lost"]
            assert row["outcome"] == outcome
            assert "`strongroom backup lost --discard db:2 --node node-of-red`" in row["detail"]
            await lab.rotate("db", b"fresh")
        await operations(lab).discard(lab.context(), Discard(secrets=["db:2"], node="node-of-red"))
        assert outcomes(lab) == {}


async def manifests_after_delivery(talk: Talk) -> list[wire.Snapshot | wire.Delta]:
    await talk.session._deliver()
    return [one for one in talk.link.sent if isinstance(one, wire.Snapshot | wire.Delta)]


def outcomes(lab: DispatchLab) -> dict[str, str]:
    return {row["secret"]: row["outcome"] for row in operations(lab).list(ADMIN)["lost"]}


@pytest.mark.threat("T-97")
async def test_report_of_an_unadmitted_node_is_only_shown(lab: DispatchLab) -> None:
    node_id = await lab.running("db", "same")
    await schedule(lab, "db")
    await begin_incarnation(lab)
    assert operations(lab).list(ADMIN)["not_reported"] == ["node-of-red"]
    revision = lab.view.revision
    files = held(lab, "db", 2), held(lab, "same", 1), held(lab, "late", 1, GONE)
    link = await call_unadmitted(lab, node_id, *files)
    assert link.sent == [wire.InventoryRequest()]
    expected = {"db": "must be rotated", "late": "not in this store"}
    rows = (await operations(lab).rotate(lab.context()))["lost"]
    assert {row["secret"]: row["outcome"] for row in rows} == expected
    assert lab.view.revision == revision
    (finding,) = findings(lab.view, AUDITOR, lab.presence.lost)
    assert "db 2 on node-of-red; late 1 on node-of-red; see" in finding["why"]
    assert not list(findings(lab.view, DEPLOYER, lab.presence.lost)), "it names secrets of others"
    with pytest.raises(PermissionDenied):
        await operations(lab).discard(lab.context(AUDITOR), Discard(all=True))
    async with connected(lab, node_id, *files):
        rows = (await operations(lab).rotate(lab.context()))["lost"]
        assert {row["secret"]: row["outcome"] for row in rows} == expected | {"db": "rotating"}


@pytest.mark.control("T-97", without="cluster/dispatcher/inventory.py::receive_inventory")
async def test_invented_versions_fill_nothing(
    lab: DispatchLab, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Without the limit, a node's report makes the manager's memory and the list longer."""
    node_id = await lab.running("db")
    await begin_incarnation(lab)
    files = [held(lab, "\x1b[2J", 1, lab.entropy.id()) for _ in range(700)]
    await call_unadmitted(lab, node_id, *files)
    assert [one.lost.name for one in lab.presence.lost.collect()] == [""] * 500
    assert operations(lab).list(ADMIN)["incomplete"] == ["node-of-red"]
    monkeypatch.setattr(lost_reports, "MAX_FILES_UNADMITTED", 1000)
    await call_unadmitted(lab, node_id, *files)
    assert len(lab.presence.lost.collect()) == 700
    async with connected(lab, node_id, *files) as talk:
        snapshot = await talk.link.next(wire.Snapshot)
        assert len(snapshot.services[0].retained) == 700
        assert len(lab.view.node_statuses[node_id].record.lost) == 100


@pytest.mark.parametrize("is_restore", [True, False], ids=["restore", "recovery"])
async def test_each_file_is_retained_until_it_is_replaced_or_discarded(
    lab: DispatchLab, is_restore: bool
) -> None:
    node_id = await lab.running("db", "same", "again")
    await begin_incarnation(lab, is_restore=is_restore)
    # `again` was removed and created again after the backup.
    files = held(lab, "db", 2), held(lab, "same", 1), held(lab, "again", 1, GONE)
    async with connected(lab, node_id, *files) as talk:
        snapshot = await talk.link.next(wire.Snapshot)
        (service,) = snapshot.services
        assert [file.name for file in service.files] == ["same"]
        assert set(service.retained) == {files[0].secret_id, GONE}
        elsewhere = LostReports(lab.store, lab.clock, ManagerId("other"))
        assert sorted(one.lost.name for one in elsewhere.collect()) == ["again", "db"]
        await lab.rotate("db", b"fresh")
        assert (await talk.link.next(wire.Delta)).changed[0].retained == (GONE,)
        lost = LostVersions(lab.requests, FakeRotations(lab), elsewhere)
        with pytest.raises(NotFound):
            await lost.discard(lab.context(), Discard(secrets=["again", "same"]))
        await lost.discard(lab.context(), Discard(secrets=["again:1"]))
        (service,) = (await talk.link.next(wire.Delta)).changed
        assert len(service.files) == 3
        assert service.retained == ()
        assert outcomes(lab) == {}


async def test_rollout_names_the_retained_files_that_keep_it_waiting(lab: DispatchLab) -> None:
    node_id = await lab.running("db")
    await begin_incarnation(lab)
    status, duty = RolloutStatus(lab.requests), lab.duty()
    health = HealthDraft(command=("/bin/true",))
    spec = drafted("red", "db", health=health, update=UpdateDraft(parallelism=1))
    async with connected(lab, node_id, held(lab, "db", 1), held(lab, "api-key", 1, GONE)) as talk:
        rollout = str((await lab.services.update(lab.context(), "red", spec)).body["rollout"])
        await lab.settle(duty)
        await lab.mounted("red", node_id, {"db": 1})

        def explain(principal=ADMIN) -> tuple[str, str]:
            progress = status.inspect(ADMIN, rollout)
            status.add_wait(principal, progress)
            return progress["state"], progress.get("retained", "")

        for expected in ("running", "paused"):
            await lab.settle(duty)
            state, cause = explain()
            assert state == expected
            assert all(one in cause for one in ("node-of-red", "api-key", "strongroom backup lost"))
            assert explain(DEPLOYER)[1] == cause.replace(" (api-key)", "")
            lab.clock.advance(lab.view.rollouts[rollout].record.policy.patience_s + 1)
        await operations(lab).discard(lab.context(), Discard(secrets=["api-key:1"]))
        await manifests_after_delivery(talk)
        await lab.presence.lost.record(talk.session.assignments.lost, talk.session.session_id)
        assert explain() == ("paused", "")


async def test_task_says_that_retained_files_keep_its_health_unknown(lab: DispatchLab) -> None:
    node_id = await lab.running("db")
    spec = drafted("red", "db", health=HealthDraft(command=("/bin/true",)))
    await lab.services.update(lab.context(), "red", spec)
    await begin_incarnation(lab)

    def health() -> tuple[str, str]:
        (task,) = responses.describe_tasks(lab.view, lab.view.service_by_name("red").record)
        return task["health"], task["health_detail"]

    async with connected(lab, node_id, held(lab, "db", 2)) as talk:
        state, reason = health()
        assert state == "unknown"
        assert "`strongroom backup lost`" in reason
        await operations(lab).discard(lab.context(), Discard(all=True))
        await manifests_after_delivery(talk)
        await lab.presence.lost.record(talk.session.assignments.lost, talk.session.session_id)
        assert health() == ("unknown", "")


async def test_released_agent_gets_no_manifest_while_it_retains_a_file(lab: DispatchLab) -> None:
    node_id = await lab.running("db")
    await begin_incarnation(lab)
    async with connected(lab, node_id, held(lab, "db", 2), is_released=True) as talk:
        assert await manifests_after_delivery(talk) == []
        *_, finding = findings(lab.view, ADMIN, lab.presence.lost)
        assert "receive no change" in finding["why"]
        await operations(lab).discard(lab.context(), Discard(all=True))
        await talk.link.next(wire.Snapshot)


async def test_same_number_of_another_incarnation_is_not_the_same_bytes(lab: DispatchLab) -> None:
    node_id = await lab.running("db")
    await begin_incarnation(lab)
    await lab.rotate("db", b"fresh")
    number = lab.view.secret_by_name("db").record.primary.number
    async with connected(lab, node_id, held(lab, "db", number)) as talk:
        assert await manifests_after_delivery(talk) == []
        assert outcomes(lab) == {"db": "must be rotated"}
        await lab.rotate("db", b"again")
        (service,) = (await talk.link.next(wire.Snapshot)).services
        assert [file.version for file in service.files] == [number + 1]


async def test_schedule_waits_for_the_decision_and_a_request_does_not(lab: DispatchLab) -> None:
    rotating = RotationLab(lab)
    await rotating.initialise()
    await in_overlap(rotating)
    await begin_incarnation(lab)
    async with connected(lab, rotating.node_id, held(lab, "db", 3, service="web")):
        await lab.presence.lost.resume_rotations()
    assert not is_paused(lab.view)
    lost = LostVersions(lab.requests, rotating.scheduled, lab.presence.lost)
    lab.clock.advance(2 * EVERY_S)
    await rotating.carry_out(step_s=40)
    assert rotating.secret.primary.number == 2
    assert b"first" in rotating.party.accepted
    (row,) = (await lost.rotate(lab.context()))["lost"]
    assert row["outcome"] == "queued"
    assert "secret rotate db --generate --overlap 0s" in row["detail"]
    await rotating.carry_out(step_s=40)
    assert rotating.secret.primary.number > 3


async def test_hook_that_is_not_installed_yet_is_named_as_not_checked(lab: DispatchLab, tmp_path):
    await RotationLab(lab).initialise()
    await begin_incarnation(lab)
    hooks = HookDirectory(tmp_path / "missing")
    credentials = LostCredentials(lab.requests, hooks, lab.presence.lost, operations(lab))
    (row,) = (await credentials.list(ADMIN))["credentials"]
    assert row["secret"] == "db"
    assert row["credential"] == ""
    assert row["detail"][:12] == "not checked:"


async def test_after_a_theft_no_advice_ends_with_a_stolen_value(lab: DispatchLab) -> None:
    def advice() -> list[str]:
        return [row["detail"] for row in operations(lab).list(ADMIN)["lost"]]

    node_id = await lab.running("db")
    await begin_incarnation(lab)
    await call_unadmitted(lab, node_id, held(lab, "db", 2), held(lab, "late", 1, GONE))
    assert all("export" in one and "old keys" not in one for one in advice())
    replace = msgspec.structs.replace
    await lab.write(replace(lab.view.cluster[CLUSTER_ID].record, former_authorities=(FORMER,)))
    secret = lab.view.secret_by_name("db").record
    exposed = replace(secret.primary, exposed_at=1.0, exposed_by=FORMER_MANAGER)
    await lab.write(replace(secret, versions=(exposed,)))
    db, late = advice()
    assert "export" not in db
    assert "old keys" in db
    assert "old keys" in late


@pytest.mark.parametrize("is_restore", [True, False], ids=["restore", "recovery"])
async def test_version_of_an_earlier_report_is_not_listed_as_held(lab, is_restore):
    def check():
        (row,) = operations(lab).list(ADMIN)["lost"]
        assert [one["version"] for one in row["held"]] == [5]
        assert row["versions"] == [2, 5]
        has, gone = findings(lab.view, ADMIN, lab.presence.lost)
        assert "db 5 on" in has["why"]
        assert "db 2 on" in gone["why"]

    node_id = await lab.running("db")
    await begin_incarnation(lab, is_restore=is_restore)
    async with connected(lab, node_id, held(lab, "db", 2)):
        pass
    await begin_incarnation(lab, is_restore=is_restore)
    if is_restore:
        await call_unadmitted(lab, node_id, held(lab, "db", 5))
        check()
    async with connected(lab, node_id, held(lab, "db", 5)):
        check()
    async with connected(lab, node_id) as talk:
        await talk.carry_out(await talk.link.next(wire.Snapshot))
        (row,) = operations(lab).list(ADMIN)["lost"]
        assert row["outcome"] == "must be rotated"
        assert row["held"] == []
        assert "export" not in row["detail"]
        receipts = lab.exposure.of_node(ADMIN, "node-of-red")["receipts"]
        assert {one["version"]: one["held"] for one in receipts} == {1: True, 2: False, 5: False}


@pytest.mark.parametrize("is_restore", [True, False], ids=["restore", "recovery"])
async def test_replaced_version_is_still_only_to_be_revoked_after_a_second_loss(lab, is_restore):
    rotating = RotationLab(lab)
    await rotating.initialise()
    lost = LostVersions(lab.requests, rotating.scheduled, lab.presence.lost)
    await begin_incarnation(lab, is_restore=is_restore)
    async with connected(lab, rotating.node_id, held(lab, "db", 2, service="web")):
        await lost.rotate(lab.context())
    await rotating.carry_out(step_s=40)
    await begin_incarnation(lab, is_restore=is_restore)
    new = held(lab, "db", rotating.secret.primary.number, service="web")
    unassigned = msgspec.structs.replace(new, service_id=GONE, service="late")
    async with connected(lab, rotating.node_id, new, unassigned):
        (row,) = (await lost.rotate(lab.context()))["lost"]
        assert row["outcome"] == "not assigned"
        assert "version 2 (no longer held): must be revoked" in row["detail"]
        _, unrevoked, *_ = findings(lab.view, ADMIN, lab.presence.lost)
        assert "not revoked: db 2 on" in unrevoked["why"]
        await lost.discard(lab.context(), Discard(secrets=[f"db:{new.version}"]))
        assert outcomes(lab) == {"db": "must be revoked"}


async def test_file_on_a_node_without_the_task_has_a_command_that_removes_it(lab):
    home, _ = await move(lab)
    await begin_incarnation(lab, is_restore=False)
    async with connected(lab, home, held(lab, "db", 2, service="web")) as talk:
        await lab.rotate("db", b"fresh")
        (row,) = operations(lab).list(ADMIN)["lost"]
        assert row["outcome"] == "not assigned"
        assert "`strongroom backup lost --discard db:2 --node home0`" in row["detail"]
        await operations(lab).discard(lab.context(), Discard(secrets=["db:2"], node="home0"))
        assert (await talk.link.next(wire.Delta)).removed
