"""Decides whether task placement treats a node as ready, unknown or down.

Normally, a node's own manager marks the node as down when it fails to reconnect. A node whose state
is uncertain counts as unknown: it keeps its tasks, but gets no new tasks. After `DOWN_AFTER_S`, it
counts as down. For example, the state is uncertain in these cases:

- The node's manager has failed.
- This manager has just taken over the placement duty. Even nodes recorded as down then get time to
  reconnect.
- The node waits for admission after a restore. Its timeout starts only when it is admitted.
"""

from collections.abc import Collection, Iterable
from typing import Final

from strongroom.cluster.protocol.ids import ManagerId
from strongroom.cluster.store.records.members import NodeState, NodeStatusRecord

DOWN_AFTER_S: Final = 60.0


class NodeStates:
    """Tracks how long each node has been out of contact, to decide when the node is down.

    Create a new instance each time this manager is elected to run the duties.
    """

    def __init__(self, started_s: float) -> None:
        """Start tracking at `started_s`, the monotonic time when this manager took the duty."""
        self._started_s = started_s
        self._silent_since: dict[str, float] = {}
        self._were_waiting: set[str] = set()
        """The ids of nodes that needed admission after a restore and have not become ready yet."""

    def judge(
        self,
        statuses: Iterable[NodeStatusRecord],
        alive: Collection[ManagerId],
        now_s: float,
        waiting: Collection[str] = (),
    ) -> dict[str, NodeState]:
        """Classify each node in `statuses` as ready, unknown or down, keyed by node id.

        `alive` contains the ids of the running managers. `waiting` contains the ids of the nodes
        that wait for admission after a restore.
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
        """Return the ids of the unreachable nodes whose timeout has started."""
        return set(self._silent_since)

    def forget(self, node_ids: Iterable[str]) -> None:
        """Stop tracking the given nodes, whose status records have been removed."""
        for node_id in node_ids:
            self._silent_since.pop(node_id, None)
            self._were_waiting.discard(node_id)

    def next_look_s(self, now_s: float) -> float | None:
        """Return the seconds until the next unreachable node times out, or None if none will."""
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
