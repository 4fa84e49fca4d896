"""`service ps` lists ended tasks, with the reason why each one ended."""

from datetime import timedelta

import pytest

from strongroom.cluster.control.duties.node_states import DOWN_AFTER_S
from strongroom.cluster.control.operations.nodes import Evictions
from strongroom.cluster.control.policy import Role
from strongroom.cluster.control.rules.placement.task_history import MAX_ENDED_TASKS
from strongroom.cluster.protocol.api.exposure import Eviction
from strongroom.cluster.protocol.api.nodes import NodeChange
from strongroom.cluster.protocol.errors import PermissionDenied
from strongroom.cluster.store.records.members import (
    Availability,
    NodeState,
    OperatorRecord,
    OperatorRole,
)
from tests.unit.control.lab import (
    ADMIN,
    AUDITOR,
    DEPLOYER,
    ControlLab,
    build_operator,
    build_service_draft,
)


def list_ended_tasks(lab: ControlLab, service: str = "web") -> list[tuple[object, object, object]]:
    rows = lab.services.list_tasks(AUDITOR, service)["ended"]
    return [(row["node"], row["desired_state"], row["reason"]) for row in rows]


def get_task_reasons(lab: ControlLab) -> dict[object, object]:
    return {row["node"]: row["reason"] for row in lab.services.tasks(AUDITOR, "web")}


async def deploy_with_spare_node(lab: ControlLab) -> None:
    """Place the service `web` on the node `n1`. Then add a second node, `n2`, to which the service
    can move.
    """
    await lab.join("n1")
    await lab.create_service("web")
    await lab.run_rounds(lab.duty())
    await lab.join("n2")


async def test_task_history_names_the_operator_who_drained_the_node(lab: ControlLab) -> None:
    await deploy_with_spare_node(lab)
    await lab.nodes.update(lab.context(), "n1", NodeChange(availability="drain"))
    # Operators who change the node's labels later must not be named instead.
    context = lab.context(DEPLOYER)
    with pytest.raises(PermissionDenied):
        await lab.nodes.update(context, "n1", NodeChange(add_labels={"zone": "a"}))
    await lab.write(OperatorRecord(id="eve", role=OperatorRole.ADMIN, created_at=0.0))
    context = lab.context(build_operator("eve", Role.ADMIN))
    await lab.nodes.update(context, "n1", NodeChange(add_labels={"zone": "a"}))
    await lab.run_rounds(lab.duty())
    why = f"node n1 is drained by {ADMIN.name}"
    assert list_ended_tasks(lab) == [("n1", "shutdown", why)]
    assert get_task_reasons(lab) == {"n2": f"in place of n1: {why}"}


async def test_task_of_a_node_that_is_down_is_orphaned(lab: ControlLab) -> None:
    await deploy_with_spare_node(lab)
    node = lab.view.node_by_name("n1")
    assert node is not None
    await lab.set_node_state(node.record.id, NodeState.DOWN)  # type: ignore[arg-type]  # a plain id
    duty = lab.duty()
    await lab.run_rounds(duty)
    assert list_ended_tasks(lab) == []
    lab.clock.advance(DOWN_AFTER_S)
    await lab.run_rounds(duty)
    assert list_ended_tasks(lab) == [("n1", "orphaned", "node n1 is down")]
    assert get_task_reasons(lab) == {"n2": "in place of n1: node n1 is down"}


async def test_task_history_names_the_violated_constraint(lab: ControlLab) -> None:
    await deploy_with_spare_node(lab)
    draft = build_service_draft("web", constraints=("node.name==n2",))
    await lab.services.update(lab.context(), "web", draft)
    await lab.run_rounds(lab.duty())
    assert list_ended_tasks(lab) == [("n1", "shutdown", "node n1 does not satisfy node.name==n2")]


async def test_node_is_shown_as_evicted_only_after_an_eviction(lab: ControlLab) -> None:
    def read_ended() -> tuple[str, str]:
        row = lab.services.list_tasks(AUDITOR, "web")["ended"][0]
        return row["node_state"], row["reason"]

    evictions = Evictions(lab.requests, lab.nodes)
    await deploy_with_spare_node(lab)
    await lab.nodes.remove(lab.context(), "n1")
    assert read_ended() == ("removed", f"node n1 was removed by {ADMIN.name}")
    node_id = lab.services.list_tasks(AUDITOR, "web")["ended"][0]["node_id"]
    await evictions.evict(lab.context(), node_id, Eviction())
    assert read_ended()[0] == "evicted"
    await lab.run_rounds(lab.duty())
    await evictions.evict(lab.context(), "n2", Eviction())
    assert read_ended() == ("evicted", f"node n2 was evicted by {ADMIN.name}")


async def test_removal_appears_in_task_history_immediately(lab: ControlLab) -> None:
    await deploy_with_spare_node(lab)
    await lab.nodes.remove(lab.context(), "n1")
    why = f"node n1 was removed by {ADMIN.name}"
    assert list_ended_tasks(lab) == [("n1", "shutdown", why)]
    await lab.run_rounds(lab.duty())
    assert lab.get_placed_nodes("web") == {"n2"}
    assert len(list_ended_tasks(lab)) == 1
    node = lab.view.node_by_name("n2")
    assert node is not None
    await lab.set_node_state(node.record.id, NodeState.DOWN)  # type: ignore[arg-type]  # a plain id
    await lab.nodes.remove(lab.context(), "n2")
    assert list_ended_tasks(lab)[0][:2] == ("n2", "orphaned")


async def test_each_task_of_a_removed_node_appears_once_in_the_task_history(lab: ControlLab):
    await lab.join("n1")
    for number in range(35):
        await lab.create_service(f"s{number}", uid=22_000 + number)
    await lab.run_rounds(lab.duty())
    await lab.nodes.remove(lab.context(), "n1")
    await lab.run_rounds(lab.duty())
    assert len(lab.view.tasks) == 0
    histories = [list_ended_tasks(lab, f"s{number}") for number in range(35)]
    assert {len(rows) for rows in histories} == {1}
    assert all("n1 was removed" in str(rows[0][2]) for rows in histories)


async def test_task_history_gives_scaling_down_as_the_reason(lab: ControlLab) -> None:
    await lab.join("n1")
    await lab.join("n2")
    await lab.create_service("web", replicas=2)
    await lab.run_rounds(lab.duty())
    await lab.services.update(lab.context(), "web", build_service_draft("web", replicas=1))
    await lab.run_rounds(lab.duty())
    ((_, state, reason),) = list_ended_tasks(lab)
    assert state == "shutdown"
    assert reason == "the service has fewer replicas now"


async def test_task_history_is_bounded_and_lists_newest_first(lab: ControlLab) -> None:
    await lab.join("n1")
    await lab.join("n2")
    await lab.create_service("web")
    await lab.run_rounds(lab.duty())
    for _ in range(MAX_ENDED_TASKS + 2):
        (there,) = lab.get_placed_nodes("web")
        for name in ("n1", "n2"):
            drain = Availability.DRAIN if name == there else Availability.ACTIVE
            await lab.nodes.update(lab.context(), name, NodeChange(availability=drain.value))
        lab.clock.advance(timedelta(seconds=1))
        await lab.run_rounds(lab.duty(), rounds=1)
        assert list_ended_tasks(lab)[0][0] == there
    rows = lab.services.list_tasks(AUDITOR, "web")["ended"]
    assert len(rows) == MAX_ENDED_TASKS
    assert [row["since"] for row in rows] == sorted((str(r["since"]) for r in rows), reverse=True)


async def test_task_history_is_deleted_with_its_service(lab: ControlLab) -> None:
    await deploy_with_spare_node(lab)
    await lab.nodes.update(lab.context(), "n1", NodeChange(availability="drain"))
    await lab.run_rounds(lab.duty())
    assert len(lab.view.task_histories) == 1
    await lab.services.remove(lab.context(), "web")
    await lab.run_rounds(lab.duty())
    assert len(lab.view.task_histories) == 0


async def test_deployer_cannot_read_task_history_outside_their_scope(lab: ControlLab) -> None:
    await lab.create_service("web")
    with pytest.raises(PermissionDenied):
        lab.services.list_tasks(DEPLOYER, "web")
