"""The effects that the session core requests from the agent's loop: one frozen type each.

`agent.main` carries out all effects of one event, in order, before it passes on the next event.
Several rules of `agent.session.session` depend on that.
"""

from collections.abc import Mapping
from dataclasses import dataclass

from strongroom.agent.session.lease import Grant
from strongroom.cluster.pki.node_envelope import SealedValue
from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.errors import ClusterError


@dataclass(frozen=True, slots=True)
class Send:
    """Send a message over a connection."""

    connection_id: int
    message: wire.FromAgent


@dataclass(frozen=True, slots=True)
class Apply:
    """Make the mounts match `services`, a complete list, then call `Session.on_applied`."""

    revision: wire.RevisionPair
    services: tuple[wire.ServiceAssignment, ...]
    values: Mapping[wire.VersionKey, SealedValue]
    """Sealed values that are not in a mount yet. The core drops them once they are."""
    request_ids: tuple[str, ...] = ()
    """The requests that caused this change, for the log."""


@dataclass(frozen=True, slots=True)
class ReadLogs:
    """Send lines of a service's output to a manager, without blocking the loop."""

    connection_id: int
    request: wire.LogRequest


@dataclass(frozen=True, slots=True)
class ReportUse:
    """Report to a manager whether programs use the files of the requested services."""

    connection_id: int
    request: wire.UseRequest


@dataclass(frozen=True, slots=True)
class WipeLapsed:
    """Reduce each service to these files, because leases have ended, and drop older generations."""

    services: tuple[wire.ServiceAssignment, ...]


@dataclass(frozen=True, slots=True)
class WipeAll:
    """Wipe and unmount everything."""

    reason: str


@dataclass(frozen=True, slots=True)
class SaveHighest:
    """Save the highest accepted revision to disk, before any part of it is applied."""

    revision: wire.RevisionPair


@dataclass(frozen=True, slots=True)
class SaveLease:
    """Save the current lease grant (CLOCK_BOOTTIME seconds) for the agent's next process."""

    granted: Grant


@dataclass(frozen=True, slots=True)
class StoreManagers:
    """Save the managers' addresses."""

    managers: tuple[str, ...]
    join_addresses: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class StoreCertificate:
    """Check the node's renewed certificate and save it with the key of its request."""

    certificate: wire.Certificate


@dataclass(frozen=True, slots=True)
class TakeServiceCertificate:
    """Install a service's new certificate, or record the refusal."""

    message: wire.ServiceCertificate | wire.ServiceCertificateRefused


@dataclass(frozen=True, slots=True)
class RenewSoon:
    """Renew these services' certificates soon, and also the node's own if `node` is true."""

    service_ids: tuple[str, ...]
    node: bool


@dataclass(frozen=True, slots=True)
class OpenSuccessor:
    """Open a second connection with the newest certificate, while the current one stays open."""


@dataclass(frozen=True, slots=True)
class Close:
    """Close a connection; the core has already forgotten it."""

    connection_id: int
    reason: str


@dataclass(frozen=True, slots=True)
class Reconnect:
    """The last connection is gone: open one to another manager after `delay_s`."""

    delay_s: float
    reason: str


@dataclass(frozen=True, slots=True)
class Report:
    """Log an error that an operator must see."""

    error: ClusterError


Effect = (
    Send
    | Apply
    | ReadLogs
    | ReportUse
    | WipeLapsed
    | WipeAll
    | SaveHighest
    | SaveLease
    | StoreManagers
    | StoreCertificate
    | TakeServiceCertificate
    | RenewSoon
    | OpenSuccessor
    | Close
    | Reconnect
    | Report
)
