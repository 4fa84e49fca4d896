"""The actions (*effects*) that the session's state machine asks the main loop to perform.

Each effect is a frozen dataclass. `agent.main` performs all effects of one event, in order, before
it handles the next event. The guarantees of `agent.session.session` depend on this order.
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
    """Encrypted secret values to write. The session discards each value once it is mounted."""
    request_ids: tuple[str, ...] = ()
    """The ids of the API requests that caused this change, for logging."""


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
    """Wipe the files whose lease has expired.

    Each service in `services` lists only the files that may remain. Its older sets of files are
    wiped entirely, because they could contain the expired secrets.
    """

    services: tuple[wire.ServiceAssignment, ...]


@dataclass(frozen=True, slots=True)
class WipeAll:
    """Wipe the files of all services, and unmount them."""

    reason: str


@dataclass(frozen=True, slots=True)
class SaveHighest:
    """Save the highest accepted revision to disk, before its assignments are applied."""

    revision: wire.RevisionPair


@dataclass(frozen=True, slots=True)
class SaveLease:
    """Save the node's lease (in CLOCK_BOOTTIME seconds), so that it survives an agent restart."""

    granted: Grant


@dataclass(frozen=True, slots=True)
class StoreManagers:
    """Save the managers' addresses."""

    managers: tuple[str, ...]
    join_addresses: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class StoreCertificate:
    """Verify the node's renewed certificate, and save it with the matching private key."""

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
    """Open a second connection to a manager, using the node's newest certificate.

    The current connection stays open.
    """


@dataclass(frozen=True, slots=True)
class Close:
    """Close a connection that the session's state machine no longer tracks."""

    connection_id: int
    reason: str


@dataclass(frozen=True, slots=True)
class Reconnect:
    """Connect to another manager after `delay_s`, because no connection is left."""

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
