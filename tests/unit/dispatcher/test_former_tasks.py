"""Tests what a returning node gets when it reports, truly or not, that its old task still runs."""

from contextlib import asynccontextmanager

import msgspec
import pytest

from strongroom.cluster.control.callers import LOCAL_ROOT
from strongroom.cluster.control.rules.placement import returned_nodes
from strongroom.cluster.control.rules.placement.shortages import shortages
from strongroom.cluster.control.rules.placement.task_history import MAX_ENDED_TASKS
from strongroom.cluster.control.rules.services import blocked_containers
from strongroom.cluster.control.rules.services.blocked_containers import without_files_findings
from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.api.nodes import NodeChange
from strongroom.cluster.protocol.wire import Use
from strongroom.cluster.store.records.cluster import CLUSTER_ID
from strongroom.cluster.store.records.members import NodeState
from strongroom.cluster.store.steps import Replace, Write
from tests.harness.polling import poll_until
from tests.unit.control.lab import ADMIN, DEPLOYER, build_service_draft
from tests.unit.dispatcher.held_files import fail_over_tasks, get_nodes_with_tasks


@asynccontextmanager
async def report_use(lab, node_id, use):
    """Connect an agent that reports whether the service `web` is in use on its node.

    `use` is the reported state, such as running or idle. Yield the connection, and the Snapshot
    message in which the manager then lists the node's services.
    """
    async with lab.connect_agent(node_id, use=use) as agent:
        if isinstance(await agent.link.next(wire.UseRequest | wire.Snapshot), wire.UseRequest):
            await agent.link.next(wire.Snapshot)
        else:  # a node that was not asked makes its claim anyway
            uses = {lab.view.service_by_name("web").record.id: use}
            agent.link.send_as_agent(wire.UseReport(0, uses))
        await agent.wait_until_processed()
        agent.link.send_as_agent(wire.Resync(()))  # its response is decided after the report
        yield agent.link, await agent.link.next(wire.Snapshot)


async def test_task_moves_back_to_its_recovered_node(lab):
    home, other = await fail_over_tasks(lab)
    async with report_use(lab, home, Use.RUNNING), report_use(lab, other, Use.IDLE):
        assert get_nodes_with_tasks(lab) == {home}


@pytest.mark.threat("T-186")
@pytest.mark.parametrize("use", [Use.RUNNING, Use.UNKNOWN])
async def test_node_cannot_get_a_secret_by_falsely_claiming_to_run_a_service(lab, use):
    home, other = await fail_over_tasks(lab)
    await lab.rotate("db", b"two")
    async with report_use(lab, home, Use.RUNNING) as (link, _), report_use(lab, other, use):
        assert get_nodes_with_tasks(lab) == {other}
        assert not any(isinstance(message, wire.Values) for message in link.sent)
    assert lab.receipt(home, "db", 2, "web") is None
    assert lab.receipt(home, "db", 1, "web").dropped_at is None


@pytest.mark.threat("T-186")
async def test_node_cannot_reclaim_a_task_that_it_gave_up_or_never_had(lab):
    home, other = await fail_over_tasks(lab)
    async with report_use(lab, home, Use.IDLE):
        pass
    for liar in (home, await lab.join("stranger")):
        async with (
            report_use(lab, liar, Use.RUNNING) as (_, sent),
            report_use(lab, other, Use.IDLE),
        ):
            assert sent.services == ()
            assert get_nodes_with_tasks(lab) == {other}


@pytest.mark.threat("T-186")
@pytest.mark.control(
    "T-186", without="cluster/control/rules/placement/returned_nodes.py::is_permitted"
)
@pytest.mark.parametrize("checks", [True, False])
async def test_drained_node_cannot_take_its_task_back(lab, monkeypatch, checks):
    if not checks:
        monkeypatch.setattr(returned_nodes, "is_permitted", lambda *_: True)
    home, other = await fail_over_tasks(lab)
    await lab.nodes.update(lab.context(), "home0", NodeChange(availability="drain"))
    async with report_use(lab, home, Use.RUNNING) as (_, sent), report_use(lab, other, Use.IDLE):
        assert len(sent.services) == (0 if checks else 1)
        assert get_nodes_with_tasks(lab) == {other if checks else home}


async def test_rescheduled_task_does_not_return_to_its_original_node_after_a_restore(lab):
    home, other = await fail_over_tasks(lab)
    stored = lab.view.cluster[CLUSTER_ID]
    restored = msgspec.structs.replace(
        stored.record, incarnation_counter=int(lab.clock.now_s()) + 1, previous_incarnation="lost"
    )
    await lab.store.commit(Write((Replace(stored, restored),)))
    for use in (Use.IDLE, Use.RUNNING):
        async with report_use(lab, home, Use.RUNNING), report_use(lab, other, use):
            assert get_nodes_with_tasks(lab) == {other}
            assert returned_nodes.list_reported(lab.view)


async def test_each_failed_node_is_matched_to_a_distinct_replacement_task(lab):
    count = MAX_ENDED_TASKS + 1
    nodes = await fail_over_tasks(lab, count)
    found = [returned_nodes.list_of_node(lab.view, home)[0] for home in nodes[:count]]
    tasks = [task for claim in found for task in returned_nodes.find_replacements(lab.view, claim)]
    assert sorted(task.node_id for task in tasks) == sorted(nodes[count:])


async def test_status_reports_a_task_that_is_stuck_on_a_down_node(lab):
    await lab.set_node_state(await lab.deploy_service("db"), NodeState.DOWN)
    (finding,) = shortages(lab.view, LOCAL_ROOT, [lab.view.service_by_name("red").record])
    assert "(1 placed on nodes that are down)" in finding["why"]


async def test_node_keeps_the_files_of_a_moved_task_if_a_program_may_use_them(lab):
    home, _ = await fail_over_tasks(lab)
    async with lab.connect_agent(home, lab.key_of("db"), use=Use.UNKNOWN) as agent:
        (kept,) = (await agent.link.next(wire.Snapshot)).services
        assert kept.spec_number == wire.FORMER_TASK
        assert kept.files == ()
        assert "home0 keeps" in next(returned_nodes.findings(lab.view, ADMIN))["why"]
        assert "web" not in next(returned_nodes.findings(lab.view, DEPLOYER))["why"]
        await lab.services.update(lab.context(), "web", build_service_draft("web"))
        (emptied,) = (await agent.link.next(wire.Delta)).changed
        assert (len(kept.kept), emptied.kept) == (1, ())


async def test_program_running_without_its_secret_files_is_shown_only_to_permitted_operators(lab):
    def findings(principal):
        return [finding["why"] for finding in without_files_findings(lab.view, principal)]

    async with lab.connect_agent(await lab.join("n1")) as agent:
        agent.link.send_as_agent(
            wire.UseReport(0, {}, (wire.ProgramWithoutFiles("web", "process 7"),))
        )
        await poll_until(lambda: findings(ADMIN))
        assert findings(ADMIN)[0].startswith("process 7 on node n1 runs without the files of")
        assert findings(DEPLOYER) == [
            "programs that run without their files: 1; an admin sees which"
        ]
        assert not list(blocked_containers.findings(lab.view, ADMIN))
