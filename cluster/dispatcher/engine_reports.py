"""Stores what an agent reports of its container engine: blocked containers, and whether it can
start them. Programs that run without their files are stored with the blocked containers.

The report is part of the node's status, not of a task's: a blocked container may name a service
that is not placed on the node, or does not exist. Any node can report this, so it is only shown.
"""

from dataclasses import dataclass
from typing import Final

import msgspec

from strongroom.cluster.protocol.ids import NodeId
from strongroom.cluster.protocol.wire import MAX_BLOCKED_CONTAINERS, EngineReport, UseReport
from strongroom.cluster.seal.keyring import FORMAT_3
from strongroom.cluster.store.records.members import BlockedStart, EngineState
from strongroom.cluster.store.sealed_store import SealedStore
from strongroom.cluster.store.steps import Replace, Write
from strongroom.cluster.store.view import View

_NAME_LENGTH: Final = 128
_REASON_LENGTH: Final = 400
_WITHOUT_FILES: Final = "it runs without its files"


@dataclass(slots=True)
class EngineNote:
    """The last report of one session. Before format 3 of the store, it exists only here."""

    _blocked: tuple[BlockedStart, ...] = ()
    _without_files: tuple[BlockedStart, ...] = ()
    _cannot_start: str = ""

    @property
    def state(self) -> EngineState | None:
        """What is stored; None if the agent has reported nothing of note."""
        blocked = (*self._blocked, *self._without_files)
        return EngineState(blocked, self._cannot_start) if blocked or self._cannot_start else None

    def take_programs(self, report: UseReport) -> None:
        """Replace the programs that run without their files, within the same limits as `take`."""
        self._without_files = tuple(
            BlockedStart(one.program[:_NAME_LENGTH], "", one.service[:_NAME_LENGTH], _WITHOUT_FILES)
            for one in report.without_files[:MAX_BLOCKED_CONTAINERS]
        )

    def take(self, report: EngineReport) -> None:
        """Replace the last report, within limits that no node can exceed."""
        self._blocked = tuple(
            BlockedStart(
                one.container[:_NAME_LENGTH],
                one.volume[:_NAME_LENGTH],
                one.service[:_NAME_LENGTH],
                one.reason[:_REASON_LENGTH],
            )
            for one in report.held[:MAX_BLOCKED_CONTAINERS]
        )
        self._cannot_start = report.cannot_start[:_REASON_LENGTH]

    async def write(self, store: SealedStore, node_id: NodeId, session_id: str) -> None:
        """Write the report to the status of its session, if it differs. Raises what the store
        raises.
        """

        def decide(view: View) -> Write | None:
            stored = view.node_statuses.get_intact(node_id)
            if stored is None or stored.record.session_id != session_id or view.format < FORMAT_3:
                return None
            if stored.record.engine == self.state:
                return None
            changed = msgspec.structs.replace(stored.record, engine=self.state)
            return Write(steps=(Replace(stored, changed),))

        if decide(store.view) is not None:
            await store.update(decide)
