"""Stops sending a service to an older agent after the service's tmpfs proved too small.

Older agents do not declare the size of their mounts, so the manager learns of the problem only from
a failure. If it went on sending the service, the agent would hold the values in memory and retry at
every change.

The service is sent again when it changes. It is also sent in a new session, since a restarted agent
may have larger mounts.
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
    """Tracks the services whose files did not fit into their tmpfs during an agent's session."""

    applies: bool
    _failed: dict[str, tuple[ServiceAssignment, str]] = field(default_factory=dict)

    @classmethod
    def of(cls, hello: Hello) -> Self:
        """Create an instance without recorded failures for the agent that sent `hello`."""
        return cls(hello.mounts == "kernel" and PARTS not in hello.capabilities)

    def note(self, ack: Ack, sent: Assignments) -> bool:
        """Record the services that `ack` reports as failed because their tmpfs is full.

        `ack` must be for the last manifest. Returns whether a new such failure was found.
        """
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
        """Return `assignments` with the services whose tmpfs was full disabled.

        Each such service is replaced by a placeholder, which has an error message instead of files.
        A service is tried again once its files or settings change.
        """
        if not self._failed:
            return assignments
        self._failed = {
            i: failure for i, failure in self._failed.items() if assignments.get(i) == failure[0]
        }
        return assignments | {i: placeholder(*failure) for i, failure in self._failed.items()}
