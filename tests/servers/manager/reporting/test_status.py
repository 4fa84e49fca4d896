"""Tests the problems that `status` reports, and which of them each caller may see."""

from collections.abc import AsyncIterator
from dataclasses import replace
from datetime import timedelta
from pathlib import Path
from typing import Any
from unittest.mock import ANY

import msgspec
import pytest

from strongroom.cluster.control.operations.upgrade import ALIVE_PREFIX, liveness_value
from strongroom.cluster.control.policy import Principal, Role
from strongroom.cluster.control.requests import RequestContext
from strongroom.cluster.control.rules import responses
from strongroom.cluster.features.ui.commands import Commands
from strongroom.cluster.manager.reporting.object_findings import MAX_NAMED
from strongroom.cluster.protocol.api.secrets import VersionTerms
from strongroom.cluster.protocol.errors import PermissionDenied
from strongroom.cluster.protocol.ids import Incarnation, NodeId, ServiceId
from strongroom.cluster.protocol.notices import read_notice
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
from tests.harness.components.stores import build_node_record, build_secret_record
from tests.harness.fakes.clock import ManualClock
from tests.servers.manager.initialised_cluster import (
    EngineReportingEtcd,
    InitialisedCluster,
    initialise_cluster,
)
from tests.servers.manager.statuses import (
    ADMIN,
    RED,
    build_manager,
    build_node_status,
    build_status,
    run_service,
    write_records,
)
from tests.unit.control.duties.counted_lines import LineCounter
from tests.unit.control.lab import build_operator
from tests.unit.control.restored_lab import FORMER


@pytest.fixture
async def cluster(
    tmp_path: Path, clock: ManualClock, seed: int
) -> AsyncIterator[InitialisedCluster]:
    async with initialise_cluster(tmp_path, clock, seed) as cluster:
        own = cluster.cases.manager_id
        await cluster.started.engine.campaign(ALIVE_PREFIX + own, liveness_value(own), 5.0)
        yield cluster


async def fetch_findings(
    cluster: InitialisedCluster, provider: Path | None = None
) -> dict[str, str]:
    """Return the problems that `status` reports, as a mapping from message to severity."""
    shown: Any = await build_status(cluster, provider).summary()
    return {finding["why"]: finding["level"] for finding in shown["findings"]}


async def fetch_unhealthy(cluster: InitialisedCluster, principal: Principal) -> list[str]:
    """Return the problems of severity "unhealthy" that `status` reports to `principal`."""
    shown: Any = await build_status(cluster).read(principal)
    return [finding["why"] for finding in shown["findings"] if finding["level"] == "unhealthy"]


@pytest.mark.parametrize(("version", "weak"), [("3.5.16", True), ("3.5.28", False)])
async def test_status_warns_of_etcd_version_with_stale_reads(
    cluster: InitialisedCluster, version: str, weak: bool
) -> None:
    started = replace(cluster.started, engine=EngineReportingEtcd(cluster.started.engine, version))
    shown = await fetch_findings(replace(cluster, started=started))
    assert any(f"runs etcd {version}, which can answer" in why for why in shown) is weak


async def test_status_warns_of_single_manager(cluster: InitialisedCluster) -> None:
    (why,) = await fetch_findings(cluster)
    assert why.startswith("one manager tolerates no failure")
    (finding,) = (await build_status(cluster).summary())["findings"]
    assert finding["fixes"][0]["command"] == "strongroom store migrate --to etcd"


async def test_status_warns_of_a_two_manager_cluster_and_reports_a_manager_that_is_down(
    cluster: InitialisedCluster,
) -> None:
    await write_records(cluster, build_manager("m2"))
    found = await fetch_findings(cluster)
    (down,) = [why for why, level in found.items() if level == "unhealthy"]
    assert down.startswith("manager m2 is down or locked")
    assert any(why.startswith("two managers tolerate no failure") for why in found)


async def test_status_shows_the_result_of_each_managers_scheduled_backups(
    cluster: InitialisedCluster,
):
    scheduled = BackupStatus(60.0, good_at=0.0, error="the disk is full")
    await write_records(cluster, msgspec.structs.replace(build_manager("m2"), backup=scheduled))
    shown: Any = await build_status(cluster).summary()
    backups = [manager["backup"] for manager in shown["managers"]]
    assert backups == [None, {"good_at": None, "error": "the disk is full"}]


async def test_joining_or_removed_manager_is_not_reported_unhealthy(
    cluster: InitialisedCluster,
) -> None:
    await write_records(
        cluster,
        build_manager("m2", ManagerState.PENDING),
        build_manager("m3", ManagerState.REMOVED),
    )
    shown: Any = await build_status(cluster).summary()
    assert [(manager["name"], manager["state"]) for manager in shown["managers"]] == [
        ("m1", "ready"),
        ("m2", "joining"),
    ]
    assert not any(finding["level"] == "unhealthy" for finding in shown["findings"])


async def test_status_warns_if_a_manager_unlocks_itself_from_a_key_file(
    cluster: InitialisedCluster,
):
    found = await fetch_findings(cluster, Path("/run/key"))
    assert any("unlocks by itself" in why and level == "weak" for why, level in found.items())


async def test_status_shows_unlock_method_of_each_manager(cluster: InitialisedCluster) -> None:
    await write_records(
        cluster,
        build_manager("m2"),
        msgspec.structs.replace(build_manager("m3"), unlocked_by="tpm"),
        msgspec.structs.replace(build_manager("m4"), unlocked_by="host-key"),
    )
    shown: Any = await build_status(cluster, Path("/run/key")).summary()
    assert {
        manager["name"]: tuple(manager["unlocking"].values()) for manager in shown["managers"]
    } == {
        "m1": ("file", "depends", "depends", "open"),
        "m2": ("operator", "sealed", "sealed", "open once unlocked"),
        "m3": ("tpm", "sealed", "open", "open"),
        "m4": ("host-key", "open", "open", "open"),
    }
    weak = {
        finding["why"] for finding in shown["findings"] if "unlocks by itself" in finding["why"]
    }
    assert {why.split()[0] for why in weak} == {"m1", "m4"}


async def test_status_is_unhealthy_if_a_node_reports_that_the_cluster_has_been_superseded(
    cluster: InitialisedCluster,
) -> None:
    await write_records(cluster, build_node_record("n1"))
    obeyed = Incarnation(cluster.store.incarnation.counter + 1, "b" * 26)
    cluster.cases.presence.note_incarnation(NodeId("n1"), obeyed)
    shown: Any = await build_status(cluster).summary()
    assert shown["incarnation"] == str(cluster.store.incarnation)
    assert shown["previous_incarnation"] == ""
    (why,) = [finding["why"] for finding in shown["findings"] if finding["level"] == "unhealthy"]
    assert why.startswith(f"n1 obeyed a later incarnation of this cluster, {obeyed}; ")
    (why,) = await fetch_unhealthy(cluster, Principal(None, "bob", Role.MEMBER))
    assert why.startswith("Some nodes obeyed a later incarnation")


async def test_after_a_restore_status_reports_nodes_as_waiting_to_be_readmitted(
    cluster: InitialisedCluster,
) -> None:
    web = ServiceRecord(id="web", name="web", spec=ServiceSpec(), created_at=0.0, updated_at=0.0)
    await write_records(
        cluster, build_node_record("n1"), build_node_status("n1", NodeState.DOWN), web
    )
    nodes, service = await fetch_unhealthy(cluster, ADMIN)
    assert nodes.startswith("nodes that wait for admission after a restore or recovery: 1 (n1); ")
    assert "`strongroom node admit n1`" in nodes
    assert "waits for admission" in service
    assert "n1" not in "".join(await fetch_unhealthy(cluster, RED))


async def test_status_suggests_the_node_trust_command_after_a_restore_with_new_cas(
    cluster: InitialisedCluster,
) -> None:
    stored = cluster.store.view.cluster[CLUSTER_ID]
    replaced = msgspec.structs.replace(stored.record, former_authorities=(FORMER,))
    await cluster.store.commit(Write((Replace(stored, replaced),)))
    await write_records(cluster, build_node_record("n1"), build_node_status("n1", NodeState.DOWN))
    (nodes,) = await fetch_unhealthy(cluster, ADMIN)
    assert "`strongroom node trust n1 --output FILE`" in nodes
    assert "node admit" not in nodes


async def test_status_counts_nodes_by_state_and_reports_those_that_are_down(
    cluster: InitialisedCluster, clock
) -> None:
    for name in ("up", "down", "weak", "new"):
        joined = msgspec.structs.replace(
            build_node_record(name), serials=("1",), not_after=clock.now_s()
        )
        await write_records(cluster, joined)
    await write_records(
        cluster,
        build_node_status("up", NodeState.READY),
        build_node_status("down", NodeState.DOWN),
        build_node_status("weak", NodeState.READY, "weak"),
        build_node_status("gone", NodeState.READY, "weak"),
    )
    shown: Any = await build_status(cluster).summary()
    assert shown["nodes"] == {"unknown": 1, "ready": 2, "down": 1}
    found = await fetch_findings(cluster)
    assert [why for why, level in found.items() if level == "unhealthy"] == [
        "nodes down: 1 (down); see `strongroom node ls`"
    ]
    assert await fetch_unhealthy(cluster, RED) == ["nodes down: 1; an admin sees which"]
    assert len([why for why in found if "weakly protected" in why]) == 1


async def test_status_is_unhealthy_after_a_failed_store_integrity_check(
    cluster: InitialisedCluster,
):
    cluster.store.view.report_fault(Kind.ROLLOUT, "a record cannot be opened")
    found = await fetch_findings(cluster)
    assert any("rollout" in why and level == "unhealthy" for why, level in found.items())


async def test_only_authorised_callers_see_the_name_of_a_paused_rollout(
    cluster: InitialisedCluster,
) -> None:
    running = RolloutRecord(
        id="r1",
        what=RolloutKind.ROTATE,
        name="db",
        targets=(),
        started_at=0.0,
        started_by="test",
    )
    await write_records(cluster, running)
    assert await fetch_unhealthy(cluster, ADMIN) == []
    paused = msgspec.structs.replace(running, id="r2", state=RolloutState.PAUSED)
    await write_records(cluster, paused)
    assert await fetch_unhealthy(cluster, ADMIN) == [
        (
            "the rollout of secret db is paused and waits for a decision; see "
            "`strongroom rollout inspect r2`"
        )
    ]
    assert await fetch_unhealthy(cluster, RED) == [
        "rollouts that wait for a decision: 1; an admin sees which"
    ]


async def test_status_reports_unwritable_store(cluster: InitialisedCluster) -> None:
    status = replace(build_status(cluster), why_unwritable=lambda: "no quorum")
    shown = await status.read(build_operator("ada", Role.ADMIN))
    assert shown["findings"][0] == {
        "level": "unhealthy", "why": "nothing can be changed or issued: no quorum",
        "objects": [{"kind": "cluster", "name": ""}],
        "code": "store_unwritable", "problem": "nothing can be changed or issued: no quorum",
        "fixes": [{"when": ANY, "command": "strongroom status --admin-socket", "on": ANY}],
    }  # fmt: skip


async def test_full_disk_is_the_cause_of_the_lost_majority_that_follows(
    cluster: InitialisedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    await write_records(cluster, build_manager("m2"))
    status = replace(
        build_status(cluster), why_unwritable=lambda: "full", is_disk_full=lambda: True
    )
    monkeypatch.setattr(type(status.store.majority), "is_lost", True)
    found = (await status.read(ADMIN))["findings"]
    assert {
        each["code"]: each.get("cause", {}).get("code") for each in found if "group" in each
    } == {
        "store_unwritable": None,
        "no_majority": "store_unwritable",
        "manager_down": "store_unwritable",
    }


@pytest.mark.parametrize(
    ("reported", "named", "counted", "failing"),
    [
        ({"error": "no room"}, "fails on node n1: no room", "files or health check failed", 1),
        (
            {"healthy": False, "health_detail": "exit status 3"},
            "fails on node n1: unhealthy: exit status 3", "files or health check failed", 1,
        ),
        (
            {"on_change_error": "timeout", "notice_codes": read_notice("timeout").codes},
            "lacks current files on node n1: on-change failed: timeout", "on-change failed", 1,
        ),
        *(
            (
                {"on_change_error": read_notice(notice).detail,
                 "notice_codes": read_notice(notice).codes},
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
async def test_team_sees_the_name_of_its_failing_service_while_others_see_only_a_count(
    cluster: InitialisedCluster, reported: dict[str, Any], named: str, counted: str, failing: int
) -> None:
    await write_records(cluster, build_node_record("n1"))
    fine = await run_service(cluster, "fine", "red", "n1", healthy=True)
    shop = await run_service(cluster, "shop", "blue", "n1", **reported)
    finding = f"service shop {named}; see `strongroom service ps shop`"
    assert await fetch_unhealthy(cluster, ADMIN) == [finding]
    assert await fetch_unhealthy(cluster, build_operator("bo", Role.DEPLOYER, team="blue")) == [
        finding
    ]
    (count,) = await fetch_unhealthy(cluster, RED)
    assert count.endswith(f"{counted}: 1; an admin sees which")
    listed = [
        responses.describe_service(cluster.store.view, service)["tasks_failing"]
        for service in (fine, shop)
    ]
    assert listed == [0, failing]


async def test_findings_for_many_failing_services_are_summarised(
    cluster: InitialisedCluster,
) -> None:
    for number in range(MAX_NAMED + 1):
        await run_service(cluster, f"s{number:02}", "red", *"abcde", error="no room")
    first, *_, last = found = await fetch_unhealthy(cluster, RED)
    assert len(found) == MAX_NAMED + 1
    assert first.startswith("service s00 fails on nodes a, b, c and 2 more; on a: no room; ")
    assert last == "tasks whose files or health check failed: 5 more; see `strongroom service ls`"


async def test_node_error_text_cannot_inject_suggested_command(cluster: InitialisedCluster) -> None:
    await run_service(cluster, "web", "red", "n1", error="run `strongroom secret rm db`")
    (why,) = await fetch_unhealthy(cluster, ADMIN)
    assert Commands(None).named_in(why) == ["strongroom service ps web"]


async def test_status_is_refused_to_anonymous_caller(cluster: InitialisedCluster) -> None:
    status = build_status(cluster)
    assert (await status.read(build_operator("aud", Role.AUDITOR)))["lock"] == "unlocked"
    assert (await status.managers(build_operator("ada", Role.ADMIN)))[0]["leader"] is True
    anonymous = Principal(None, "anonymous@x", Role.ANONYMOUS)
    for ask in (status.read, status.managers):
        with pytest.raises(PermissionDenied):
            await ask(anonymous)


async def test_status_reports_a_service_with_missing_tasks_as_unhealthy_and_says_why(
    cluster: InitialisedCluster,
) -> None:
    """The report must not reveal services to callers who may not read them. An operator sees the
    name and cause only for services that they may read. Root on the manager's machine sees only the
    number of affected services.
    """
    for name, team, replicas in (("web", "red", 1), ("db", "blue", None)):
        spec = ServiceSpec(replicas=replicas, labels={"team": team})
        record = ServiceRecord(id=name, name=name, spec=spec, created_at=0.0, updated_at=0.0)
        await write_records(cluster, record)
    assert (await fetch_findings(cluster))[
        "services that lack nodes: 2; see `strongroom service ls`"
    ] == "unhealthy"
    shown: Any = await build_status(cluster).read(build_operator("dan", Role.DEPLOYER, team="red"))
    (why,) = [finding["why"] for finding in shown["findings"] if finding["level"] == "unhealthy"]
    assert why == (
        "service web lacks nodes: its task waits for a node: the cluster has no node; "
        "add one with `strongroom-agent join`; see `strongroom service inspect web`"
    )
    shown = await build_status(cluster).read(build_operator("aud", Role.AUDITOR))
    assert [
        finding["why"].partition(":")[0]
        for finding in shown["findings"]
        if finding["code"] == "service_lacks_tasks"
    ] == [
        "service db lacks nodes",
        "service web lacks nodes",
    ]


async def test_status_reports_missing_tasks_for_a_service_whose_node_is_down(
    cluster: InitialisedCluster,
):
    web = ServiceRecord(id="web", name="web", spec=ServiceSpec(), created_at=0.0, updated_at=0.0)
    task = TaskRecord(
        id=task_id(ServiceId("web"), NodeId("n1")),
        service_id=ServiceId("web"),
        node_id=NodeId("n1"),
        state=TaskState.RUNNING,
        created_at=0.0,
    )
    await write_records(cluster, build_node_record("n1"), web, task)
    assert not any("lack nodes" in why for why in await fetch_findings(cluster))
    await write_records(cluster, build_node_status("n1", NodeState.DOWN))
    assert any("lack nodes: 1" in why for why in await fetch_findings(cluster))


async def test_only_authorised_callers_see_which_secrets_an_evicted_node_had(
    cluster: InitialisedCluster,
) -> None:
    whole = build_secret_record("whole", 1)
    exposed = msgspec.structs.replace(
        build_secret_record("exposed", 1, 2),
        versions=tuple(
            msgspec.structs.replace(version, exposed_at=1.0, exposed_by="n1")
            for version in build_secret_record("exposed", 1, 2).versions
        ),
    )
    await write_records(cluster, whole)
    assert not any("evicted" in why for why in await fetch_findings(cluster))
    await write_records(cluster, exposed)
    (why,) = [why for why in await fetch_findings(cluster) if "evicted" in why]
    assert why.startswith("secrets to rotate because a node that held them was evicted: 1;")
    assert await fetch_unhealthy(cluster, RED) == [why]
    assert await fetch_unhealthy(cluster, ADMIN) == [
        (
            "secret exposed must be rotated: node n1 was evicted; see "
            "`strongroom secret versions exposed`"
        )
    ]


async def test_secret_expiry_warnings_are_shown_only_to_authorised_callers(
    cluster: InitialisedCluster,
) -> None:
    """`status` warns seven days before a secret expires, and the warning reveals the secret's name.
    So a deployer sees warnings only for their team's secrets, and root on the manager's machine
    sees none.
    """
    secrets, clock = cluster.cases.secrets, cluster.clock
    admin = RequestContext(Principal(None, "ada", Role.ADMIN), "a" * 26, "d")
    for number, (name, days, labels) in enumerate(
        [("old", 1, {"team": "red"}), ("soon", 8, {}), ("later", 30, {"team": "red"})]
    ):
        terms = VersionTerms(expires_in_s=days * 86_400.0)
        context = replace(admin, request_id=str(2 + number) * 26)
        await secrets.create(context, name, labels, SecretBytes(b"x"), terms)
    clock.advance(timedelta(days=2))
    status = build_status(cluster)
    shown: Any = await status.read(build_operator("aud", Role.AUDITOR))
    assert [(version["secret"], version["expired"]) for version in shown["expiring"]] == [
        ("old", True),
        ("soon", False),
    ]
    levels = {
        finding["why"]: finding["level"]
        for finding in shown["findings"]
        if "expire" in finding["why"]
    }
    assert [(why.partition(";")[0], level) for why, level in levels.items()] == [
        ("version 1 of secret old expired at 2026-01-02T00:00:00.000Z", "unhealthy"),
        ("version 1 of secret soon expires at 2026-01-09T00:00:00.000Z", "weak"),
    ]
    shown = await status.read(build_operator("dan", Role.DEPLOYER, team="red"))
    assert [version["secret"] for version in shown["expiring"]] == ["old"]
    assert not any("soon" in finding["why"] for finding in shown["findings"])
    assert not any("expire" in why for why in await fetch_findings(cluster))


@pytest.mark.threat("T-67")
@pytest.mark.parametrize("role", [Role.DEPLOYER, Role.ADMIN])
async def test_status_does_not_get_slower_with_many_secrets_that_need_no_warning(
    cluster: InitialisedCluster, role: Role
) -> None:
    """The secrets never expire, and the deployer has no access to them."""
    labels = {"team": "red"} if role is Role.DEPLOYER else {}
    status, dan = build_status(cluster), build_operator("dan", role, **labels)
    run: list[int] = []
    for number in range(220):
        cluster.store.view.put(Stored(build_secret_record(f"blue-{number}", 1), 1, 1))
        if number in {19, 219}:
            await status.read(dan)
            lines = LineCounter()
            with lines.counting():
                await status.read(dan)
            run.append(lines.run)
    few, many = run
    assert few > 0
    assert many - few < 100


async def test_status_reports_a_manager_that_no_longer_uses_its_registered_address(
    cluster: InitialisedCluster,
) -> None:
    """A mismatch matters because agents and operators still connect to the stored address."""
    assert not any("look for it" in why for why in await fetch_findings(cluster))
    cluster.config = replace(cluster.config, advertise="m1.example")
    (why,) = [why for why in await fetch_findings(cluster) if "look for it" in why]
    assert "m1.example:7443" in why
    assert "127.0.0.1:7443" in why


async def test_status_reports_two_agents_running_as_same_node(cluster: InitialisedCluster) -> None:
    twice = msgspec.structs.replace(build_node_status("n1", NodeState.READY), rival="m/s")
    await write_records(cluster, build_node_record("n1"), twice)
    assert any("two agents run as node n1" in why for why in await fetch_findings(cluster))


async def test_member_learns_the_number_of_cloned_and_weak_nodes_but_no_name(
    cluster: InitialisedCluster,
) -> None:
    status = msgspec.structs.replace(build_node_status("n1", NodeState.READY, "weak"), rival="m/s")
    await write_records(cluster, build_node_record("n1"), status)
    found = (await build_status(cluster).summary(RED))["findings"]
    assert "n1" not in str(found)
    assert [finding["why"] for finding in found if finding["code"].startswith("node_")] == [
        "nodes with two agents, as after cloning a machine: 1; an admin sees which",
        "nodes whose tmpfs mounts are weakly protected: 1; an admin sees which",
    ]


async def test_findings_list_only_objects_that_caller_may_see(cluster: InitialisedCluster) -> None:
    await write_records(cluster, build_node_record("n1"), build_node_status("n1", NodeState.DOWN))
    await run_service(cluster, "shop", "blue", "n1", error="no room")

    async def objects(principal: Principal) -> list[list[str]]:
        found = (await build_status(cluster).read(principal))["findings"]
        return [
            [f"{subject['kind']}/{subject['name']}" for subject in each["objects"]]
            for each in found
        ]

    shop = ["service/shop"]
    assert await objects(ADMIN) == [["cluster/"], ["node/n1"], [*shop, "node/n1"], shop]
    blue = build_operator("bo", Role.DEPLOYER, team="blue")
    assert await objects(blue) == [["cluster/"], [], shop, shop]
    assert await objects(RED) == [["cluster/"], [], []]


async def test_status_suggests_a_repair_command_only_to_callers_who_may_run_it(
    cluster: InitialisedCluster,
) -> None:
    """For a leaked secret, `status` tells an admin to run `secret rotate`. An auditor may not
    rotate secrets, and so gets no suggestion. The secret's value was set by hand, so the suggested
    command reads the new value from a file.
    """
    kept = build_secret_record("db", 1)
    stolen = msgspec.structs.replace(kept.versions[0], exposed_at=1.0, exposed_by="n1")
    await write_records(cluster, msgspec.structs.replace(kept, versions=(stolen,)))

    async def fixes(principal: Principal) -> list[str]:
        found = (await build_status(cluster).read(principal))["findings"]
        return [
            fix["command"] for each in found for fix in each.get("fixes", []) if "on" not in fix
        ]

    assert await fixes(ADMIN) == ["strongroom secret rotate db FILE"]
    assert await fixes(build_operator("aud", Role.AUDITOR)) == []
