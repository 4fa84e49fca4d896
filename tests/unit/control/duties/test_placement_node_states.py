"""Tests how placement decides whether a node is ready, down or in an unknown state."""

from strongroom.cluster.control.duties.node_states import DOWN_AFTER_S, NodeStates
from strongroom.cluster.protocol.ids import ManagerId
from strongroom.cluster.store.records.members import NodeState, NodeStatusRecord

HERE, THERE = ManagerId("m1"), ManagerId("m2")


def build_status(state: NodeState, manager: ManagerId = HERE) -> NodeStatusRecord:
    return NodeStatusRecord(id="n", state=state, manager_id=manager, session_id="s", since=0.0)


def judge_node(states: NodeStates, status: NodeStatusRecord, now_s: float) -> NodeState:
    return states.judge([status], {HERE}, now_s)["n"]


def test_node_connected_to_a_live_manager_is_ready() -> None:
    assert judge_node(NodeStates(0.0), build_status(NodeState.READY), 1_000.0) is NodeState.READY


def test_node_connected_to_a_dead_manager_goes_to_state_unknown_and_later_to_down() -> None:
    states = NodeStates(0.0)
    lost = build_status(NodeState.READY, THERE)
    assert judge_node(states, lost, 100.0) is NodeState.UNKNOWN
    assert judge_node(states, lost, 100.0 + DOWN_AFTER_S - 1) is NodeState.UNKNOWN
    assert judge_node(states, lost, 100.0 + DOWN_AFTER_S) is NodeState.DOWN


def test_reconnecting_resets_the_timeout_after_which_a_node_counts_as_down() -> None:
    states = NodeStates(0.0)
    lost = build_status(NodeState.READY, THERE)
    judge_node(states, lost, 100.0)
    judge_node(states, build_status(NodeState.READY), 120.0)
    assert judge_node(states, lost, 100.0 + DOWN_AFTER_S) is NodeState.UNKNOWN


def test_new_leader_gives_a_down_node_a_grace_period_to_reconnect() -> None:
    states = NodeStates(1_000.0)
    down = build_status(NodeState.DOWN)
    assert judge_node(states, down, 1_000.0) is NodeState.UNKNOWN
    assert states.next_look_s(1_010.0) == DOWN_AFTER_S - 10
    assert judge_node(states, down, 1_000.0 + DOWN_AFTER_S) is NodeState.DOWN


def test_down_node_counts_as_down_once_the_grace_period_after_a_leader_election_ends() -> None:
    assert (
        judge_node(NodeStates(0.0), build_status(NodeState.DOWN), DOWN_AFTER_S + 1)
        is NodeState.DOWN
    )


def test_no_recheck_of_node_states_is_scheduled_while_all_nodes_are_ready() -> None:
    states = NodeStates(0.0)
    judge_node(states, build_status(NodeState.READY), 5.0)
    assert states.next_look_s(5.0) is None


def test_node_recorded_as_down_in_the_store_counts_as_down_immediately() -> None:
    states = NodeStates(0.0)
    judge_node(states, build_status(NodeState.READY, THERE), 100.0)
    assert judge_node(states, build_status(NodeState.DOWN, THERE), 115.0) is NodeState.DOWN
