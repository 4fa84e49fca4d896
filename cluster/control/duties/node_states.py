"""Decides whether placement treats a node as ready, unknown or down.

A status record names the manager that had the node's session. That manager marks its nodes down
when they do not return, but it cannot if it has failed itself. So a node of a failed manager
counts as unknown, and after `DOWN_AFTER_S` as down. A new holder of the duty does not rely on
silence from before it began: it treats nodes that are down as unknown for `DOWN_AFTER_S` too.
Unknown nodes keep their tasks and get no new ones. After a restore, a node is unknown for as long
as it waits for admission, and `DOWN_AFTER_S` counts from its admission.
"""

from collections.abc import Collection, Iterable
from typing import Final

from strongroom.cluster.protocol.ids import ManagerId
from strongroom.cluster.store.records.members import NodeState, NodeStatusRecord

DOWN_AFTER_S: Final = 60.0


class NodeStates:
    """Tracks how long each node has been silent; create one each time the duty is taken."""

    def __init__(self, started_s: float) -> None:
        """`started_s` is the monotonic time at which this manager took the duty."""
        self._started_s = started_s
        self._silent_since: dict[str, float] = {}
        self._were_waiting: set[str] = set()
        """Nodes that waited for admission, and have not been ready since."""

    def judge(
        self,
        statuses: Iterable[NodeStatusRecord],
        alive: Collection[ManagerId],
        now_s: float,
        waiting: Collection[str] = (),
    ) -> dict[str, NodeState]:
        """Return the state of each node by id. `alive`: the managers that are running.

        `waiting`: the nodes that wait for admission.
        """
        judged = {}
        for status in statuses:
            if status.id in waiting:
                self._were_waiting.add(status.id)
                judged[status.id] = NodeState.UNKNOWN
            else:
                judged[status.id] = self._judge_node(status, status.manager_id in alive, now_s)
        return judged

    def counting(self) -> set[str]:
        """Return the silent nodes, whose state may change merely because time passes."""
        return set(self._silent_since)

    def forget(self, node_ids: Iterable[str]) -> None:
        """Forget nodes that have no status any longer."""
        for node_id in node_ids:
            self._silent_since.pop(node_id, None)
            self._were_waiting.discard(node_id)

    def next_look_s(self, now_s: float) -> float | None:
        """Return in how many seconds the next silent node counts as down, or None."""
        ends = [max(since, self._started_s) + DOWN_AFTER_S for since in self._silent_since.values()]
        waiting = [end - now_s for end in ends if end > now_s]
        return min(waiting, default=None)

    def _judge_node(self, status: NodeStatusRecord, manager_alive: bool, now_s: float) -> NodeState:
        if status.state is NodeState.READY and manager_alive:
            self._silent_since.pop(status.id, None)
            self._were_waiting.discard(status.id)
            return NodeState.READY
        if status.state is NodeState.DOWN and status.id not in self._were_waiting:
            # The recording manager has already waited: count from the start of this holder only.
            self._silent_since[status.id] = self._started_s
        since = self._silent_since.setdefault(status.id, now_s)
        return NodeState.DOWN if now_s - since >= DOWN_AFTER_S else NodeState.UNKNOWN
