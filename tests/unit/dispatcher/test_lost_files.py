"""After a restore or recovery, nodes keep versions that the store lost; operators can list them."""

import msgspec
import pytest

from strongroom.cluster.backup.lost import LostVersions, findings
from strongroom.cluster.control.operations.rollouts import RolloutStatus
from strongroom.cluster.control.rules import responses
from strongroom.cluster.control.rules.recovery.restored import is_paused
from strongroom.cluster.dispatcher import lost_reports
from strongroom.cluster.dispatcher.lost_reports import LostReports
from strongroom.cluster.features.hook_programs.lost_credentials import LostCredentials
from strongroom.cluster.hook.hooks import Hooks
from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.api.lost import Discard
from strongroom.cluster.protocol.api.service_specs import HealthDraft, UpdateDraft
from strongroom.cluster.protocol.errors import NotFound, PermissionDenied
from strongroom.cluster.protocol.ids import FORMER_MANAGER, ManagerId
from strongroom.cluster.store.records.cluster import CLUSTER_ID
from tests.unit.control.duties.rotation_steps import rotate_with_overlap
from tests.unit.control.lab import ADMIN, AUDITOR, DEPLOYER, build_service_draft
from tests.unit.control.operations.rotating import FakeRotations, add_schedule
from tests.unit.control.restored_lab import FORMER, begin_incarnation
from tests.unit.control.rotation_lab import EVERY_S, RotationLab
from tests.unit.dispatcher.held_files import (
    GONE,
    build_held_file,
    build_lost_versions,
    connect_with_files,
    fail_over_tasks,
    report_unadmitted,
)
from tests.unit.dispatcher.lab import ConnectedAgent, DispatchLab


async def test_admin_is_advised_to_discard_an_unused_secret_version_that_exists_only_on_a_node(lab):
    """A node may still have a secret version that the store has lost. Rotating the secret normally
    replaces that copy, but not once the service has stopped using the secret. The advice must then
    be `backup lost --discard`.
    """
    node_id = await lab.deploy_service("db")
    await begin_incarnation(lab, is_restore=False)
    async with connect_with_files(lab, node_id, build_held_file(lab, "db", 2)):
        (row,) = build_lost_versions(lab).list(ADMIN)["lost"]
        assert "--discard" not in row["detail"]
        await lab.services.update(lab.context(), "red", build_service_draft("red"))
        for outcome in ("must be rotated", "not assigned"):
            (row,) = build_lost_versions(lab).list(ADMIN)["lost"]
            assert row["outcome"] == outcome
            assert "`strongroom backup lost --discard db:2 --node node-of-red`" in row["detail"]
            await lab.rotate("db", outcome.encode())
        await build_lost_versions(lab).discard(
            lab.context(), Discard(secrets=["db:2"], node="node-of-red")
        )
        assert list_outcomes(lab) == {}


async def deliver_manifests(agent: ConnectedAgent) -> list[wire.Snapshot | wire.Delta]:
    await agent.session._deliver()
    return [
        message for message in agent.link.sent if isinstance(message, wire.Snapshot | wire.Delta)
    ]


def list_outcomes(lab: DispatchLab) -> dict[str, str]:
    return {row["secret"]: row["outcome"] for row in build_lost_versions(lab).list(ADMIN)["lost"]}


@pytest.mark.threat("T-97")
async def test_report_from_a_node_awaiting_approval_after_a_restore_cannot_cause_a_rotation(
    lab: DispatchLab,
) -> None:
    node_id = await lab.deploy_service("db", "same")
    await add_schedule(lab, "db")
    await begin_incarnation(lab)
    assert build_lost_versions(lab).list(ADMIN)["not_reported"] == ["node-of-red"]
    revision = lab.view.revision
    files = (
        build_held_file(lab, "db", 2),
        build_held_file(lab, "same", 1),
        build_held_file(lab, "late", 1, GONE),
    )
    link = await report_unadmitted(lab, node_id, *files)
    assert link.sent == [wire.InventoryRequest()]
    expected = {"db": "must be rotated", "late": "not in this store"}
    rows = (await build_lost_versions(lab).rotate(lab.context()))["lost"]
    assert {row["secret"]: row["outcome"] for row in rows} == expected
    assert lab.view.revision == revision
    (finding,) = findings(lab.view, AUDITOR, lab.presence.lost)
    assert "db 2 on node-of-red; late 1 on node-of-red; see" in finding["why"]
    assert not list(findings(lab.view, DEPLOYER, lab.presence.lost)), "it names secrets of others"
    with pytest.raises(PermissionDenied):
        await build_lost_versions(lab).discard(lab.context(AUDITOR), Discard(all=True))
    async with connect_with_files(lab, node_id, *files):
        rows = (await build_lost_versions(lab).rotate(lab.context()))["lost"]
        assert {row["secret"]: row["outcome"] for row in rows} == expected | {"db": "rotating"}


@pytest.mark.control("T-97", without="cluster/dispatcher/inventory.py::receive_inventory")
async def test_node_can_report_only_a_limited_number_of_files_as_missing_from_the_backup(
    lab: DispatchLab, monkeypatch: pytest.MonkeyPatch
) -> None:
    """After a restore, nodes report their files that the backup lacks. Without a limit, a hostile
    node could fill the manager's memory by inventing such files.
    """
    node_id = await lab.deploy_service("db")
    await begin_incarnation(lab)
    files = [build_held_file(lab, "\x1b[2J", 1, lab.entropy.id()) for _ in range(700)]
    await report_unadmitted(lab, node_id, *files)
    assert [report.lost.name for report in lab.presence.lost.collect()] == [""] * 500
    assert build_lost_versions(lab).list(ADMIN)["incomplete"] == ["node-of-red"]
    monkeypatch.setattr(lost_reports, "MAX_FILES_UNADMITTED", 1000)
    await report_unadmitted(lab, node_id, *files)
    assert len(lab.presence.lost.collect()) == 700
    async with connect_with_files(lab, node_id, *files) as agent:
        snapshot = await agent.link.next(wire.Snapshot)
        assert len(snapshot.services[0].retained) == 700
        assert len(lab.view.node_statuses[node_id].record.lost) == 100


async def test_lost_version_names_each_of_many_services_that_have_it(lab: DispatchLab) -> None:
    node_id = await lab.deploy_service("db")
    await begin_incarnation(lab)
    names = [f"app{number:02}" for number in range(20)]
    file = build_held_file(lab, "db", 2)
    files = [
        msgspec.structs.replace(file, service_id=lab.entropy.id(), service=name) for name in names
    ]
    async with connect_with_files(lab, node_id, *files) as agent:
        await agent.link.next(wire.Snapshot)
        (row,) = build_lost_versions(lab).list(ADMIN)["lost"]
    assert [held["services"] for held in row["held"]] == [names]


@pytest.mark.parametrize("is_restore", [True, False], ids=["restore", "recovery"])
async def test_node_keeps_secret_versions_that_are_missing_from_the_restored_store(
    lab: DispatchLab, is_restore: bool
) -> None:
    node_id = await lab.deploy_service("db", "same", "again")
    await begin_incarnation(lab, is_restore=is_restore)
    # `again` was removed and created again after the backup.
    files = (
        build_held_file(lab, "db", 2),
        build_held_file(lab, "same", 1),
        build_held_file(lab, "again", 1, GONE),
    )
    async with connect_with_files(lab, node_id, *files) as agent:
        snapshot = await agent.link.next(wire.Snapshot)
        (service,) = snapshot.services
        assert [file.name for file in service.files] == ["same"]
        assert set(service.retained) == {files[0].secret_id, GONE}
        elsewhere = LostReports(lab.store, lab.clock, ManagerId("other"))
        assert sorted(report.lost.name for report in elsewhere.collect()) == ["again", "db"]
        await lab.rotate("db", b"fresh")
        assert (await agent.link.next(wire.Delta)).changed[0].retained == (GONE,)
        lost = LostVersions(lab.requests, FakeRotations(lab), elsewhere)
        with pytest.raises(NotFound):
            await lost.discard(lab.context(), Discard(secrets=["again", "same"]))
        await lost.discard(lab.context(), Discard(secrets=["again:1"]))
        (service,) = (await agent.link.next(wire.Delta)).changed
        assert len(service.files) == 3
        assert service.retained == ()
        assert list_outcomes(lab) == {}


async def test_rollout_explains_that_it_is_blocked_by_files_missing_from_the_restored_store(
    lab: DispatchLab,
):
    node_id = await lab.deploy_service("db")
    await begin_incarnation(lab)
    status, duty = RolloutStatus(lab.requests), lab.duty()
    health = HealthDraft(command=("/bin/true",))
    spec = build_service_draft("red", "db", health=health, update=UpdateDraft(parallelism=1))
    async with connect_with_files(
        lab, node_id, build_held_file(lab, "db", 1), build_held_file(lab, "api-key", 1, GONE)
    ) as agent:
        rollout = str((await lab.services.update(lab.context(), "red", spec)).body["rollout"])
        await lab.run_rounds(duty)
        await lab.report_mounted("red", node_id, {"db": 1})

        def explain(principal=ADMIN) -> tuple[str, str]:
            progress = status.inspect(ADMIN, rollout)
            status.add_wait(principal, progress)
            return progress["state"], progress.get("retained", "")

        for expected in ("running", "paused"):
            await lab.run_rounds(duty)
            state, cause = explain()
            assert state == expected
            assert all(
                text in cause for text in ("node-of-red", "api-key", "strongroom backup lost")
            )
            assert explain(DEPLOYER)[1] == cause.replace(" (api-key)", "")
            lab.clock.advance(lab.view.rollouts[rollout].record.policy.patience_s + 1)
        await build_lost_versions(lab).discard(lab.context(), Discard(secrets=["api-key:1"]))
        await deliver_manifests(agent)
        await lab.presence.lost.record(agent.session.assignments.lost, agent.session.session_id)
        assert explain() == ("paused", "")


async def test_task_health_is_unknown_while_its_files_are_missing_from_the_restored_store(
    lab: DispatchLab,
):
    node_id = await lab.deploy_service("db")
    spec = build_service_draft("red", "db", health=HealthDraft(command=("/bin/true",)))
    await lab.services.update(lab.context(), "red", spec)
    await begin_incarnation(lab)

    def health() -> tuple[str, str]:
        (task,) = responses.describe_tasks(lab.view, lab.view.service_by_name("red").record)
        return task["health"], task["health_detail"]

    async with connect_with_files(lab, node_id, build_held_file(lab, "db", 2)) as agent:
        state, reason = health()
        assert state == "unknown"
        assert "`strongroom backup lost`" in reason
        await build_lost_versions(lab).discard(lab.context(), Discard(all=True))
        await deliver_manifests(agent)
        await lab.presence.lost.record(agent.session.assignments.lost, agent.session.session_id)
        assert health() == ("unknown", "")


async def test_version_lost_in_a_restore_is_not_confused_with_a_new_one_of_the_same_number(
    lab: DispatchLab,
) -> None:
    node_id = await lab.deploy_service("db")
    await begin_incarnation(lab)
    await lab.rotate("db", b"fresh")
    number = lab.view.secret_by_name("db").record.primary.number
    async with connect_with_files(lab, node_id, build_held_file(lab, "db", number)) as agent:
        assert await deliver_manifests(agent) == []
        assert list_outcomes(lab) == {"db": "must be rotated"}
        await lab.rotate("db", b"again")
        (service,) = (await agent.link.next(wire.Snapshot)).services
        assert [file.version for file in service.files] == [number + 1]


async def test_scheduled_rotation_pauses_while_a_node_has_a_secret_newer_than_the_restored_backup(
    lab: DispatchLab,
):
    rotating = RotationLab(lab)
    await rotating.initialise()
    await rotate_with_overlap(rotating)
    await begin_incarnation(lab)
    async with connect_with_files(
        lab, rotating.node_id, build_held_file(lab, "db", 3, service="web")
    ):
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


async def test_restored_password_is_listed_as_not_checked_if_its_rotation_hook_is_missing(
    lab: DispatchLab, tmp_path
):
    await RotationLab(lab).initialise()
    await begin_incarnation(lab)
    hooks = Hooks(tmp_path / "missing")
    credentials = LostCredentials(lab.requests, hooks, lab.presence.lost, build_lost_versions(lab))
    (row,) = (await credentials.list(ADMIN))["credentials"]
    assert row["secret"] == "db"
    assert row["credential"] == ""
    assert row["detail"][:12] == "not checked:"


async def test_admin_is_not_advised_to_recover_a_compromised_secret_from_a_node_after_a_restore(
    lab: DispatchLab,
):
    def advice() -> list[str]:
        return [row["detail"] for row in build_lost_versions(lab).list(ADMIN)["lost"]]

    node_id = await lab.deploy_service("db")
    await begin_incarnation(lab)
    await report_unadmitted(
        lab, node_id, build_held_file(lab, "db", 2), build_held_file(lab, "late", 1, GONE)
    )
    assert all("export" in detail and "old keys" not in detail for detail in advice())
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
async def test_admin_sees_which_secret_versions_missing_from_the_store_are_still_on_a_node(
    lab, is_restore
):
    def check():
        (row,) = build_lost_versions(lab).list(ADMIN)["lost"]
        assert [file["version"] for file in row["held"]] == [5]
        assert row["versions"] == [2, 5]
        has, gone = findings(lab.view, ADMIN, lab.presence.lost)
        assert "db 5 on" in has["why"]
        assert "db 2 on" in gone["why"]

    node_id = await lab.deploy_service("db")
    await begin_incarnation(lab, is_restore=is_restore)
    async with connect_with_files(lab, node_id, build_held_file(lab, "db", 2)):
        pass
    await begin_incarnation(lab, is_restore=is_restore)
    if is_restore:
        await report_unadmitted(lab, node_id, build_held_file(lab, "db", 5))
        check()
    async with connect_with_files(lab, node_id, build_held_file(lab, "db", 5)):
        check()
    async with connect_with_files(lab, node_id) as agent:
        await agent.acknowledge(await agent.link.next(wire.Snapshot))
        (row,) = build_lost_versions(lab).list(ADMIN)["lost"]
        assert row["outcome"] == "must be rotated"
        assert row["held"] == []
        assert "export" not in row["detail"]
        receipts = (await lab.exposure.of_node(ADMIN, "node-of-red"))["receipts"]
        assert {receipt["version"]: receipt["held"] for receipt in receipts} == {
            1: True,
            2: False,
            5: False,
        }


@pytest.mark.parametrize("is_restore", [True, False], ids=["restore", "recovery"])
async def test_reminder_to_revoke_a_password_missing_from_the_backup_survives_another_restore(
    lab, is_restore
):
    rotating = RotationLab(lab)
    await rotating.initialise()
    lost = LostVersions(lab.requests, rotating.scheduled, lab.presence.lost)
    await begin_incarnation(lab, is_restore=is_restore)
    async with connect_with_files(
        lab, rotating.node_id, build_held_file(lab, "db", 2, service="web")
    ):
        await lost.rotate(lab.context())
    await rotating.carry_out(step_s=40)
    await begin_incarnation(lab, is_restore=is_restore)
    new = build_held_file(lab, "db", rotating.secret.primary.number, service="web")
    unassigned = msgspec.structs.replace(new, service_id=GONE, service="late")
    async with connect_with_files(lab, rotating.node_id, new, unassigned):
        (row,) = (await lost.rotate(lab.context()))["lost"]
        assert row["outcome"] == "not assigned"
        assert "version 2 (no longer held): must be revoked" in row["detail"]
        _, unrevoked, *_ = findings(lab.view, ADMIN, lab.presence.lost)
        assert "not revoked: db 2 on" in unrevoked["why"]
        await lost.discard(lab.context(), Discard(secrets=[f"db:{new.version}"]))
        assert list_outcomes(lab) == {"db": "must be revoked"}
        await rotating.scheduled.remove_schedule(lab.context(), "db", hook=True)
        assert list_outcomes(lab) == {"db": "must be revoked"}  # the server still accepts it


async def test_admin_is_advised_to_discard_an_unknown_secret_version_left_behind_by_a_moved_task(
    lab,
):
    home, _ = await fail_over_tasks(lab)
    await begin_incarnation(lab, is_restore=False)
    async with connect_with_files(lab, home, build_held_file(lab, "db", 2, service="web")) as agent:
        await agent.link.next(wire.Snapshot)
        await lab.rotate("db", b"fresh")
        (row,) = build_lost_versions(lab).list(ADMIN)["lost"]
        assert row["outcome"] == "not assigned"
        assert "`strongroom backup lost --discard db:2 --node home0`" in row["detail"]
        await build_lost_versions(lab).discard(
            lab.context(), Discard(secrets=["db:2"], node="home0")
        )
        assert (await agent.link.next(wire.Delta)).removed
