"""The status: findings with their reasons, limited to what the caller may see."""

from collections.abc import AsyncIterator
from dataclasses import replace
from datetime import timedelta
from pathlib import Path
from typing import Any
from unittest.mock import ANY

import msgspec
import pytest

from strongroom.cluster.control.operations.upgrade import ALIVE_PREFIX
from strongroom.cluster.control.policy import Principal, Role
from strongroom.cluster.control.requests import RequestContext
from strongroom.cluster.control.rules import responses
from strongroom.cluster.features.ui.commands import Commands
from strongroom.cluster.manager.reporting.object_findings import MAX_NAMED
from strongroom.cluster.protocol.api.secrets import VersionTerms
from strongroom.cluster.protocol.errors import PermissionDenied
from strongroom.cluster.protocol.ids import Incarnation, NodeId, ServiceId
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.store.records.cluster import (
    CLUSTER_ID,
    BackupStatus,
    ManagerState,
)
from strongroom.cluster.store.records.deliveries import RolloutKind, RolloutRecord, RolloutState
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.records.members import NodeState
from strongroom.cluster.store.records.services import (
    ServiceRecord,
    ServiceSpec,
    TaskRecord,
    TaskState,
    TaskVolume,
    task_id,
)
from strongroom.cluster.store.steps import Replace, Write
from strongroom.cluster.store.view import Stored
from tests.harness.components.stores import node, secret
from tests.harness.fakes.clock import ManualClock
from tests.servers.manager.founded import Founded, OnEtcd, founded_cluster
from tests.servers.manager.statuses import (
    ADMIN,
    RED,
    manager,
    run_service,
    standing,
    status_of,
    write,
)
from tests.unit.control.duties.counted_lines import Lines
from tests.unit.control.lab import operator
from tests.unit.control.restored_lab import FORMER


@pytest.fixture
async def founded(tmp_path: Path, clock: ManualClock, seed: int) -> AsyncIterator[Founded]:
    async with founded_cluster(tmp_path, clock, seed) as founded:
        own = founded.cases.manager_id
        await founded.started.engine.campaign(ALIVE_PREFIX + own, own, 5.0)
        yield founded


async def findings(founded: Founded, provider: Path | None = None) -> dict[str, str]:
    """Return the findings, as reason -> level."""
    shown: Any = await status_of(founded, provider).summary()
    return {one["why"]: one["level"] for one in shown["findings"]}


async def unhealthy(founded: Founded, principal: Principal) -> list[str]:
    """Return the unhealthy findings that an operator gets."""
    shown: Any = await status_of(founded).read(principal)
    return [one["why"] for one in shown["findings"] if one["level"] == "unhealthy"]


@pytest.mark.parametrize(("version", "weak"), [("3.5.16", True), ("3.5.28", False)])
async def test_an_etcd_that_may_read_old_data_is_weak(
    founded: Founded, version: str, weak: bool
) -> None:
    started = replace(founded.started, engine=OnEtcd(founded.started.engine, version))
    shown = await findings(replace(founded, started=started))
    assert any(f"runs etcd {version}, which can answer" in why for why in shown) is weak


async def test_single_manager_is_named_weak(founded: Founded) -> None:
    (why,) = await findings(founded)
    assert why.startswith("one manager tolerates no failure")
    assert "`strongroom store migrate --to etcd`" in why


async def test_two_managers_are_named_weak_and_the_silent_one_unhealthy(founded: Founded) -> None:
    await write(founded, manager("m2"))
    found = await findings(founded)
    (down,) = [why for why, level in found.items() if level == "unhealthy"]
    assert down.startswith("manager m2 is down or locked")
    assert any(why.startswith("two managers tolerate no failure") for why in found)


async def test_scheduled_backups_are_shown(founded: Founded) -> None:
    scheduled = BackupStatus(60.0, good_at=0.0, error="the disk is full")
    await write(founded, msgspec.structs.replace(manager("m2"), backup=scheduled))
    shown: Any = await status_of(founded).summary()
    backups = [one["backup"] for one in shown["managers"]]
    assert backups == [None, {"good_at": None, "error": "the disk is full"}]


async def test_joining_and_removed_managers_do_not_count(founded: Founded) -> None:
    await write(founded, manager("m2", ManagerState.PENDING), manager("m3", ManagerState.REMOVED))
    shown: Any = await status_of(founded).summary()
    assert [(one["name"], one["state"]) for one in shown["managers"]] == [
        ("m1", "ready"),
        ("m2", "joining"),
    ]
    assert not any(one["level"] == "unhealthy" for one in shown["findings"])


async def test_provider_file_is_named_weak(founded: Founded) -> None:
    found = await findings(founded, Path("/run/key"))
    assert any("unlocks by itself" in why and level == "weak" for why, level in found.items())


async def test_each_manager_shows_what_unlocks_it(founded: Founded) -> None:
    await write(
        founded,
        manager("m2"),
        msgspec.structs.replace(manager("m3"), unlocked_by="tpm"),
        msgspec.structs.replace(manager("m4"), unlocked_by="host-key"),
    )
    shown: Any = await status_of(founded, Path("/run/key")).summary()
    assert {one["name"]: tuple(one["unlocking"].values()) for one in shown["managers"]} == {
        "m1": ("file", "depends", "depends", "open"),
        "m2": ("operator", "sealed", "sealed", "open once unlocked"),
        "m3": ("tpm", "sealed", "open", "open"),
        "m4": ("host-key", "open", "open", "open"),
    }
    weak = {one["why"] for one in shown["findings"] if "unlocks by itself" in one["why"]}
    assert {why.split()[0] for why in weak} == {"m1", "m4"}


async def test_both_lives_of_a_cluster_are_named(founded: Founded) -> None:
    await write(founded, node("n1"))
    obeyed = Incarnation(founded.store.incarnation.counter + 1, "b" * 26)
    founded.cases.presence.note_incarnation(NodeId("n1"), obeyed)
    shown: Any = await status_of(founded).summary()
    assert shown["incarnation"] == str(founded.store.incarnation)
    assert shown["previous_incarnation"] == ""
    (why,) = [one["why"] for one in shown["findings"] if one["level"] == "unhealthy"]
    assert why.startswith(f"n1 obeyed a later incarnation of this cluster, {obeyed}; ")


async def test_nodes_of_a_backup_are_reported_as_waiting_for_admission(founded: Founded) -> None:
    web = ServiceRecord(id="web", name="web", spec=ServiceSpec(), created_at=0.0, updated_at=0.0)
    await write(founded, node("n1"), standing("n1", NodeState.DOWN), web)
    nodes, service = await unhealthy(founded, ADMIN)
    assert nodes.startswith("nodes that wait for admission after a restore or recovery: 1 (n1); ")
    assert "`strongroom node admit n1`" in nodes
    assert "waits for admission" in service
    assert "n1" not in "".join(await unhealthy(founded, RED))


async def test_after_new_authorities_nodes_are_not_told_to_be_admitted(founded: Founded) -> None:
    cluster = founded.store.view.cluster[CLUSTER_ID]
    replaced = msgspec.structs.replace(cluster.record, former_authorities=(FORMER,))
    await founded.store.commit(Write((Replace(cluster, replaced),)))
    await write(founded, node("n1"), standing("n1", NodeState.DOWN))
    (nodes,) = await unhealthy(founded, ADMIN)
    assert "`strongroom node trust n1 --output FILE`" in nodes
    assert "node admit" not in nodes


async def test_nodes_are_counted_and_their_faults_reported(founded: Founded, clock) -> None:
    for name in ("up", "down", "weak", "new"):
        joined = msgspec.structs.replace(node(name), serials=("1",), not_after=clock.now_s())
        await write(founded, joined)
    await write(
        founded,
        standing("up", NodeState.READY),
        standing("down", NodeState.DOWN),
        standing("weak", NodeState.READY, "weak"),
        standing("gone", NodeState.READY, "weak"),
    )
    shown: Any = await status_of(founded).summary()
    assert shown["nodes"] == {"unknown": 1, "ready": 2, "down": 1}
    found = await findings(founded)
    assert [why for why, level in found.items() if level == "unhealthy"] == [
        (
            "nodes down: 1 (down); see `strongroom node ls`; if the managers have new addresses, "
            "run `sudo strongroom setup --manager HOST` on the node"
        )
    ]
    assert await unhealthy(founded, RED) == ["nodes down: 1; an admin sees which"]
    assert len([why for why in found if "weakly protected" in why]) == 1


async def test_integrity_fault_is_unhealthy(founded: Founded) -> None:
    founded.store.view.report_fault(Kind.ROLLOUT, "a record cannot be opened")
    found = await findings(founded)
    assert any("rollout" in why and level == "unhealthy" for why, level in found.items())


async def test_a_paused_rollout_is_named_to_those_who_may_see_it(founded: Founded) -> None:
    running = RolloutRecord(
        id="r1",
        what=RolloutKind.ROTATE,
        name="db",
        targets=(),
        started_at=0.0,
        started_by="test",
    )
    await write(founded, running)
    assert await unhealthy(founded, ADMIN) == []
    paused = msgspec.structs.replace(running, id="r2", state=RolloutState.PAUSED)
    await write(founded, paused)
    assert await unhealthy(founded, ADMIN) == [
        (
            "the rollout of secret db is paused and waits for a decision; see "
            "`strongroom rollout inspect r2`"
        )
    ]
    assert await unhealthy(founded, RED) == [
        "rollouts that wait for a decision: 1; an admin sees which"
    ]


async def test_a_store_that_takes_no_write_is_reported(founded: Founded) -> None:
    status = replace(status_of(founded), why_unwritable=lambda: "no quorum")
    shown = await status.read(operator("ada", Role.ADMIN))
    assert shown["findings"][0] == {
        "level": "unhealthy", "why": "nothing can be changed or issued: no quorum",
        "objects": [{"kind": "cluster", "name": ""}],
        "code": "store_unwritable", "problem": "nothing can be changed or issued: no quorum",
        "fixes": [{"when": ANY, "command": "strongroom status --admin-socket"}],
    }  # fmt: skip


@pytest.mark.parametrize(
    ("reported", "named", "counted", "failing"),
    [
        ({"error": "no room"}, "fails on node n1: no room", "files or health check failed", 1),
        (
            {"healthy": False, "health_detail": "exit status 3"},
            "fails on node n1: unhealthy: exit status 3", "files or health check failed", 1,
        ),
        (
            {"on_change_error": "timeout"},
            "lacks current files on node n1: on-change failed: timeout", "on-change failed", 1,
        ),
        *(
            (
                {"on_change_error": notice},
                f"does not run with its current values on node n1: {notice}", "current values", 1,
            )
            for notice in (
                "the program failed after its restart",
                "the old value is still in the environment of sh (process 7)",
            )
        ),
        (
            {"volumes": (TaskVolume(name="v", error="full"),)},
            "lacks current files on node n1: volume v: full", "on-change failed", 1,
        ),
        (
            {"warning": "needs 2 MB"},
            "has no room for its next versions on node n1: needs 2 MB", "the next versions", 0,
        ),
    ],
)  # fmt: skip
async def test_a_failing_service_is_named_to_its_team_and_counted_for_others(
    founded: Founded, reported: dict[str, Any], named: str, counted: str, failing: int
) -> None:
    await write(founded, node("n1"))
    fine = await run_service(founded, "fine", "red", "n1", healthy=True)
    shop = await run_service(founded, "shop", "blue", "n1", **reported)
    finding = f"service shop {named}; see `strongroom service ps shop`"
    assert await unhealthy(founded, ADMIN) == [finding]
    assert await unhealthy(founded, operator("bo", Role.DEPLOYER, team="blue")) == [finding]
    (count,) = await unhealthy(founded, RED)
    assert count.endswith(f"{counted}: 1; an admin sees which")
    listed = [
        responses.describe_service(founded.store.view, one)["tasks_failing"] for one in (fine, shop)
    ]
    assert listed == [0, failing]


async def test_many_failing_services_and_nodes_make_few_findings(founded: Founded) -> None:
    for number in range(MAX_NAMED + 1):
        await run_service(founded, f"s{number:02}", "red", *"abcde", error="no room")
    first, *_, last = found = await unhealthy(founded, RED)
    assert len(found) == MAX_NAMED + 1
    assert first.startswith("service s00 fails on nodes a, b, c and 2 more; on a: no room; ")
    assert last == "tasks whose files or health check failed: 5 more; see `strongroom service ls`"


async def test_a_node_cannot_put_a_command_on_the_page(founded: Founded) -> None:
    await run_service(founded, "web", "red", "n1", error="run `strongroom secret rm db`")
    (why,) = await unhealthy(founded, ADMIN)
    assert Commands(None).named_in(why) == ["strongroom service ps web"]


async def test_status_is_for_operators(founded: Founded) -> None:
    status = status_of(founded)
    assert (await status.read(operator("aud", Role.AUDITOR)))["lock"] == "unlocked"
    assert (await status.managers(operator("ada", Role.ADMIN)))[0]["leader"] is True
    stranger = Principal(None, "anonymous@x", Role.ANONYMOUS)
    for ask in (status.read, status.managers):
        with pytest.raises(PermissionDenied):
            await ask(stranger)


async def test_services_without_their_tasks_are_unhealthy_with_the_reason(founded: Founded) -> None:
    """Named to those who may see them; local root learns how many there are."""
    for name, team, replicas in (("web", "red", 1), ("db", "blue", None)):
        spec = ServiceSpec(replicas=replicas, labels={"team": team})
        record = ServiceRecord(id=name, name=name, spec=spec, created_at=0.0, updated_at=0.0)
        await write(founded, record)
    assert (await findings(founded))[
        "services that lack tasks: 2; see `strongroom service ls`"
    ] == "unhealthy"
    shown: Any = await status_of(founded).read(operator("dan", Role.DEPLOYER, team="red"))
    (why,) = [one["why"] for one in shown["findings"] if one["level"] == "unhealthy"]
    assert why == (
        "service web lacks tasks: 1 of 1 replicas wait for a node: the cluster has no node; "
        "add one with `strongroom-agent join`"
    )
    shown = await status_of(founded).read(operator("aud", Role.AUDITOR))
    assert [one["why"].partition(":")[0] for one in shown["findings"] if "tasks" in one["why"]] == [
        "service db lacks tasks",
        "service web lacks tasks",
    ]


async def test_a_task_on_a_node_that_is_down_does_not_count(founded: Founded) -> None:
    web = ServiceRecord(id="web", name="web", spec=ServiceSpec(), created_at=0.0, updated_at=0.0)
    task = TaskRecord(
        id=task_id(ServiceId("web"), NodeId("n1")),
        service_id=ServiceId("web"),
        node_id=NodeId("n1"),
        state=TaskState.RUNNING,
        created_at=0.0,
    )
    await write(founded, node("n1"), web, task)
    assert not any("lack tasks" in why for why in await findings(founded))
    await write(founded, standing("n1", NodeState.DOWN))
    assert any("lack tasks: 1" in why for why in await findings(founded))


async def test_secrets_that_an_evicted_node_held_are_named_to_those_who_may_see_them(
    founded: Founded,
) -> None:
    whole = secret("whole", 1)
    exposed = msgspec.structs.replace(
        secret("exposed", 1, 2),
        versions=tuple(
            msgspec.structs.replace(version, exposed_at=1.0, exposed_by="n1")
            for version in secret("exposed", 1, 2).versions
        ),
    )
    await write(founded, whole)
    assert not any("evicted" in why for why in await findings(founded))
    await write(founded, exposed)
    (why,) = [why for why in await findings(founded) if "evicted" in why]
    assert why.startswith("secrets to rotate because a node that held them was evicted: 1;")
    assert await unhealthy(founded, RED) == [why]
    assert await unhealthy(founded, ADMIN) == [
        (
            "secret exposed must be rotated: node n1 was evicted; see "
            "`strongroom secret versions exposed`"
        )
    ]


async def test_versions_that_expire_are_shown_to_those_who_may_see_them(founded: Founded) -> None:
    """From seven days before the expiry. Deployers see their own secrets, local root sees none."""
    secrets, clock = founded.cases.secrets, founded.clock
    admin = RequestContext(Principal(None, "ada", Role.ADMIN), "a" * 26, "d")
    for number, (name, days, labels) in enumerate(
        [("old", 1, {"team": "red"}), ("soon", 8, {}), ("later", 30, {"team": "red"})]
    ):
        terms = VersionTerms(expires_in_s=days * 86_400.0)
        asked = replace(admin, request_id=str(2 + number) * 26)
        await secrets.create(asked, name, labels, SecretBytes(b"x"), terms)
    clock.advance(timedelta(days=2))
    status = status_of(founded)
    shown: Any = await status.read(operator("aud", Role.AUDITOR))
    assert [(one["secret"], one["expired"]) for one in shown["expiring"]] == [
        ("old", True),
        ("soon", False),
    ]
    said = {one["why"]: one["level"] for one in shown["findings"] if "expire" in one["why"]}
    assert [(why.partition(";")[0], level) for why, level in said.items()] == [
        ("version 1 of secret old expired at 2026-01-02T00:00:00.000Z", "unhealthy"),
        ("version 1 of secret soon expires at 2026-01-09T00:00:00.000Z", "weak"),
    ]
    shown = await status.read(operator("dan", Role.DEPLOYER, team="red"))
    assert [one["secret"] for one in shown["expiring"]] == ["old"]
    assert not any("soon" in one["why"] for one in shown["findings"])
    assert not any("expire" in why for why in await findings(founded))


@pytest.mark.threat("T-67")
@pytest.mark.parametrize("role", [Role.DEPLOYER, Role.ADMIN])
async def test_secrets_of_others_or_without_an_end_do_not_slow_the_status(
    founded: Founded, role: Role
) -> None:
    labels = {"team": "red"} if role is Role.DEPLOYER else {}
    status, dan = status_of(founded), operator("dan", role, **labels)
    run: list[int] = []
    for number in range(220):
        founded.store.view.put(Stored(secret(f"blue-{number}", 1), 1, 1))
        if number in {19, 219}:
            await status.read(dan)
            lines = Lines()
            with lines.counting():
                await status.read(dan)
            run.append(lines.run)
    few, many = run
    assert few > 0
    assert many - few < 100


async def test_address_that_is_not_recorded_yet_is_a_finding(founded: Founded) -> None:
    """Agents and operators look for this manager where it was before."""
    assert not any("look for it" in why for why in await findings(founded))
    founded.config = replace(founded.config, advertise="m1.example")
    (why,) = [why for why in await findings(founded) if "look for it" in why]
    assert "m1.example:7443" in why
    assert "127.0.0.1:7443" in why


async def test_two_agents_of_one_identity_are_a_finding(founded: Founded) -> None:
    twice = msgspec.structs.replace(standing("n1", NodeState.READY), rival="m/s")
    await write(founded, node("n1"), twice)
    assert any("two agents run as node n1" in why for why in await findings(founded))


async def test_findings_refer_to_what_they_name_and_to_nothing_else(founded: Founded) -> None:
    await write(founded, node("n1"), standing("n1", NodeState.DOWN))
    await run_service(founded, "shop", "blue", "n1", error="no room")

    async def objects(principal: Principal) -> list[list[str]]:
        found = (await status_of(founded).read(principal))["findings"]
        return [[f"{one['kind']}/{one['name']}" for one in each["objects"]] for each in found]

    shop = ["service/shop"]
    assert await objects(ADMIN) == [["cluster/"], ["node/n1"], [*shop, "node/n1"], shop]
    blue = operator("bo", Role.DEPLOYER, team="blue")
    assert await objects(blue) == [["cluster/"], [], shop, shop]
    assert await objects(RED) == [["cluster/"], [], []]


async def test_fixes_are_for_those_who_may_run_them(founded: Founded) -> None:
    """No generated value is suggested for a secret that was set by hand."""
    kept = secret("db", 1)
    stolen = msgspec.structs.replace(kept.versions[0], exposed_at=1.0, exposed_by="n1")
    await write(founded, msgspec.structs.replace(kept, versions=(stolen,)))

    async def fixes(principal: Principal) -> list[str]:
        found = (await status_of(founded).read(principal))["findings"]
        return [one["command"] for each in found for one in each.get("fixes", [])]

    assert await fixes(ADMIN) == ["strongroom secret rotate db FILE"]
    assert await fixes(operator("aud", Role.AUDITOR)) == []
