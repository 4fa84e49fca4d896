"""Withdraws a service from an older agent whose new mount was too small for the files.

Such an agent does not declare the size of its mounts. It would retain the service's values in its
memory, and write them again at every change on the node. The size of a kernel mount changes only
with a restart, so the service is sent again in a new session, or when it changes.
"""

from dataclasses import dataclass, field
from typing import Final, Self

from strongroom.cluster.dispatcher.assignments import Assignments
from strongroom.cluster.dispatcher.manifests import placeholder
from strongroom.cluster.dispatcher.receipts import ERROR_LENGTH
from strongroom.cluster.protocol.wire import PARTS, Ack, Hello, ServiceAssignment

_FULL: Final = "the tmpfs of service {} is full"
"""The start of the error that agents of 0.1.0 and 0.2.0 report for a full mount."""


@dataclass(slots=True)
class FullMounts:
    """The services of one session that did not fit, with the agent's reason."""

    applies: bool
    _failed: dict[str, tuple[ServiceAssignment, str]] = field(default_factory=dict)

    @classmethod
    def of(cls, hello: Hello) -> Self:
        """Return the empty record for the agent that sent `hello`."""
        return cls(hello.mounts == "kernel" and PARTS not in hello.capabilities)

    def note(self, ack: Ack, sent: Assignments) -> bool:
        """Record the failures in an ack of the last manifest; return whether there are new ones."""
        found = {
            result.service_id: (service, result.error[:ERROR_LENGTH])
            for result in (ack.services if self.applies else ())
            if not result.mounted
            and (service := sent.get(result.service_id)) is not None
            and not service.fault
            and result.error.startswith(_FULL.format(service.name))
        }
        self._failed |= found
        return bool(found)

    def refuse(self, assignments: dict[str, ServiceAssignment]) -> dict[str, ServiceAssignment]:
        """Return the assignments, with placeholders for those that failed and are unchanged."""
        if not self._failed:
            return assignments
        self._failed = {
            i: failure for i, failure in self._failed.items() if assignments.get(i) == failure[0]
        }
        return assignments | {i: placeholder(*failure) for i, failure in self._failed.items()}
