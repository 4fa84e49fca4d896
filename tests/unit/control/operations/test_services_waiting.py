"""Tests the explanation of why a service has no node, and the cost of computing it."""

import pytest

from strongroom.cluster.protocol.api.nodes import NodeChange
from strongroom.cluster.store.records.members import NodeState
from tests.unit.control.duties.counted_lines import LineCounter
from tests.unit.control.lab import AUDITOR, ControlLab, build_service_draft


async def test_global_service_reports_nodes_skipped_for_a_uid_conflict(lab: ControlLab) -> None:
    for name in ("n1", "n2"):
        await lab.join(name)
    await lab.create_service("first", constraints=("node.name==n1",))
    await lab.run_rounds(lab.duty())
    await lab.create_service("everywhere", is_global=True)
    await lab.run_rounds(lab.duty())
    assert lab.get_placed_nodes("everywhere") == {"n2"}
    waiting = str(lab.services.inspect(AUDITOR, "everywhere")["waiting"])
    assert waiting.startswith("it is missing on 1 of the nodes that fit: another service has")


async def test_service_inspect_reports_a_uid_conflict_immediately_after_a_service_update(
    lab: ControlLab,
):
    await lab.join("n1")
    await lab.create_service("first", uid=21_001)
    await lab.create_service("second", uid=21_002)
    await lab.run_rounds(lab.duty())
    lab.clock.advance(1)
    await lab.services.update(lab.context(), "first", build_service_draft("first", uid=21_002))
    assert "another service has its uid" in str(lab.services.inspect(AUDITOR, "first")["waiting"])
    assert lab.services.inspect(AUDITOR, "second")["waiting"] == ""


async def test_unplaceable_service_reports_which_placement_condition_fails(lab: ControlLab) -> None:
    """`service inspect` explains why no node can run a service, for example because of an unmet
    constraint or drained nodes. If there are several obstacles, it reports the one that an operator
    must fix first.
    """

    def waiting() -> str:
        return str(lab.services.inspect(AUDITOR, "web")["waiting"]).partition(": ")[2]

    await lab.create_service(
        "web", replicas=2, constraints=("node.labels.zone==a", "node.name!=n1")
    )
    assert waiting() == "the cluster has no node; add one with `strongroom-agent join`"
    await lab.join("n1")
    assert waiting() == (
        "no node satisfies node.labels.zone==a; an admin labels one with `strongroom node update "
        "NODE --label-add zone=a`"
    )
    await lab.nodes.update(lab.context(), "n1", NodeChange(add_labels={"zone": "a"}))
    assert waiting() == "no node satisfies node.name!=n1"
    await lab.join("n2")
    assert waiting() == "no node satisfies all constraints together"
    await lab.nodes.update(lab.context(), "n2", NodeChange(add_labels={"zone": "a"}))
    await lab.run_rounds(lab.duty())
    assert waiting() == "every ready node that fits has a task of it already"
    await lab.nodes.update(lab.context(), "n2", NodeChange(availability="drain"))
    assert waiting() == "every node that fits is drained; see `strongroom node ls`"


@pytest.mark.threat("T-67")
async def test_inspecting_a_service_stays_fast_while_many_services_wait_for_a_node(lab: ControlLab):
    """Inspecting one service must not scan all nodes for every other service that lacks a node."""
    for number in range(10):
        await lab.join(f"n{number}")
    await lab.create_service("mine", uid=21_001)
    await lab.run_rounds(lab.duty())
    run: list[int] = []
    for number in range(80):
        await lab.create_service(
            f"waits-{number}", uid=22_000 + number, constraints=("node.name==x",)
        )
        if number in {19, 79}:
            lines = LineCounter()
            with lines.counting():
                lab.services.inspect(AUDITOR, "mine")
            run.append(lines.run)
    few, many = run
    assert many - few <= 5 * 60


async def test_global_service_without_a_node_says_why(lab: ControlLab) -> None:
    await lab.create_service("web", is_global=True, constraints=("node.name==n2",))
    assert "the cluster has no node" in lab.services.list_tasks(AUDITOR, "web")["waiting"]
    await lab.join("n1")
    assert "no node satisfies node.name" in lab.services.list_tasks(AUDITOR, "web")["waiting"]
    node_id = await lab.join("n2")
    assert lab.services.list_tasks(AUDITOR, "web")["waiting"] == ""
    await lab.set_node_state(node_id, NodeState.DOWN)
    assert "start its agent" in lab.services.list_tasks(AUDITOR, "web")["waiting"]
