"""The messages of an agent's session, in msgpack over a WebSocket.

The agent sends Hello. The manager replies with Welcome, then Values and a Snapshot, and after each
change Values and a Delta. The agent acks each manifest. Values are always in envelopes, and sent
before the manifest that needs them. If the `base` of a Delta is not the revision that the agent
applied last, the agent sends Resync and gets a Snapshot. The order of fields is part of the format;
`FORMAT` is its number, and the Hello lists the formats of the agent. A message that an older peer
does not know is sent only if that peer's Hello or Welcome lists a capability for it. Reference:
docs/reference/formats.md#session.
"""

from enum import StrEnum
from typing import Final

import msgspec

from strongroom.cluster.protocol.errors import MalformedMessage
from strongroom.cluster.protocol.undecodable import UNDECODABLE

FORMAT: Final = 1
MAX_MESSAGE_BYTES: Final = 4 * 1024 * 1024
"""The maximum size of a manager's message; values are split into several messages."""
MAX_AGENT_MESSAGE_BYTES: Final = 1024 * 1024
"""The maximum size of an agent's message."""
LOG_LINES: Final = 1_000
LOG_BYTES: Final = 131_072
"""The maximum size of the text in one LogChunk; `LOG_LINES` limits the number of lines."""
VALUES_PER_MESSAGE_BYTES: Final = 1024 * 1024
KEY_TARGET: Final = "tls.key"
CERTIFICATE_TARGETS: Final = ("tls.crt", KEY_TARGET, "ca.crt")
"""The files of a service's certificate: chain, key, and the authorities for its peers."""
CLOCK_DIFFERS: Final = "clock_differs"
"""The error code for a service certificate whose dates would not suit the node's clock.

It is sent in ServiceCertificateRefused; see `ServiceSigningRequest.fit`.
"""
NOT_ASKED: Final = "not asked: "
"""Prefix of a health report's detail if the node may not run the service's check."""
REQUEST_IDS: Final = 128
"""Limit of the request ids in one manifest."""
PARTS: Final = "parts"
"""Capability: an agent accepts ManifestPart, a manager accepts Held."""
SIGNED_IMAGES: Final = "signed-images"
"""Capability: an agent enforces `ServiceAssignment.signing`."""
ENGINE_REPORTS: Final = "engine-reports"
"""Capability: a manager accepts EngineReport."""
INVENTORY: Final = "inventory"
"""Capability: an agent responds to InventoryRequest, and obeys `ServiceAssignment.retained`."""
USE: Final = "use"
"""The capability to report whether programs still use a service's files.

Such an agent responds to UseRequest and obeys `ServiceAssignment.kept`. Such a manager accepts
UseReport.
"""
MAJORITY: Final = "majority"
"""Capability: an agent accepts MajorityState, a manager sends it."""
NOTICES: Final = "notices"
"""Capability: a manager distinguishes progress notices from failures in `OnChangeResult.error`."""
MAX_INVENTORY_PARTS: Final = 128
"""Limit of the Inventory messages for one request."""
MAX_BLOCKED_CONTAINERS: Final = 64
"""Limit of the containers in an EngineReport."""
MAX_HELD_PARTS: Final = 64
"""Limit of the Held messages after a Hello."""
DEFERRED: Final = -1
"""The `spec_number` of a placeholder whose assignment follows in a later Delta."""
RETAINED: Final = -2
"""The `spec_number` of an unassigned service whose `retained` files stay on the node."""
FORMER_TASK: Final = -3
"""The `spec_number` of a placeholder for a service whose task moved while the node was down."""


class RevisionPair(msgspec.Struct, frozen=True, array_like=True):
    """A revision: incarnation counter and unique id, then the number."""

    counter: int
    unique: str
    number: int


class VersionKey(msgspec.Struct, frozen=True, array_like=True):
    """A version of a secret."""

    secret_id: str
    version: int


class Inserted(msgspec.Struct, frozen=True, array_like=True):
    """A secret or config of the same service that a template inserts."""

    name: str
    """The name by which the template refers to the secret or config."""
    secret_id: str
    version: int
    wipe_on_lease_loss: bool
    lease_s: float | None
    """The lease of the inserted secret or config, as in its own FileSpec.

    The rendered file expires as soon as the lease of any inserted value does.
    """
    config: bool = False
    """Whether it is a config; a secret may have the same name."""


class FileSpec(msgspec.Struct, frozen=True, array_like=True):
    """One file of a service: its version, name, owner and mode."""

    target: str
    secret_id: str
    name: str
    """Name of the secret or config, for `strongroom-agent get`."""
    version: int
    uid: int | None
    gid: int | None
    mode: int
    wipe_on_lease_loss: bool
    lease_s: float | None = None
    """How long the file may stay after the last lease; None: as long as the node's own lease."""
    config: bool = False
    """Whether it is a config; a secret may have the same name."""
    template: tuple[Inserted, ...] | None = None
    """The secrets and configs to insert into the file, or None if it is not a template."""


class TemplateText(msgspec.Struct, frozen=True, array_like=True):
    """The text of a template, to render it again when a secret changes."""

    target: str
    text: bytes


class HealthCheck(msgspec.Struct, frozen=True, array_like=True):
    """How to check that a service works with its present files."""

    kind: str
    """"exec", "http" (of the node's own loopback) or "process" (still running)."""
    command: tuple[str, ...] = ()
    url: str = ""
    interval_s: float = 1.0
    timeout_s: float = 5.0
    retries: int = 3
    """The number of consecutive failures after which the service is unhealthy."""


class TeamSignatures(msgspec.Struct, frozen=True, array_like=True):
    """The images that a required team has signed, as sorted `sha256:HEX` digests."""

    team: str
    signed: tuple[str, ...]
    withdrawn: tuple[str, ...] = ()
    """The digests whose last signature was withdrawn; none of them is in `signed`."""
    is_complete: bool = False
    """Whether the lists are known to include all of the team's signatures.

    False if a restore or damage may have lost a signature since the team became required. In that
    case a container does not lose its files merely because its digest is absent.
    """


class SigningPolicy(msgspec.Struct, frozen=True, array_like=True):
    """The teams that must sign an image before its containers get a service's files.

    Each team must sign one of the image's digests, not necessarily the same digest.
    """

    teams: tuple[TeamSignatures, ...]
    fault: str = ""
    """Why the policy could not be determined, or empty.

    An unknown policy admits no image, but takes no files away.
    """
    incarnation: str = ""
    """The `Incarnation.unique` of the store that this policy was read from."""


class FormerTaskVersion(msgspec.Struct, frozen=True, array_like=True):
    """A version that may stay on a node after its task moved away.

    The lease fields have the current settings, and mean the same as in FileSpec.
    """

    secret_id: str
    version: int
    wipe_on_lease_loss: bool
    lease_s: float | None


class ServiceAssignment(msgspec.Struct, frozen=True, array_like=True):
    """What a node needs for one of its services."""

    service_id: str
    name: str
    uid: int
    gid: int
    spec_number: int
    files: tuple[FileSpec, ...]
    on_change_signal: str = ""
    on_change_command: tuple[str, ...] = ()
    on_change_timeout_s: float = 10.0
    health: HealthCheck | None = None
    certificate: bool = False
    """Whether the service also gets `tls.crt`, `tls.key` and `ca.crt`."""
    logs: bool = False
    """Whether the service's recent output is retained for `strongroom service logs`."""
    account: str = ""
    """The account on the node that the service runs as, instead of `uid` and `gid`."""
    own_ids: bool = False
    """Whether the uid and gid were assigned to this service alone.

    If so, an account on the node with the same ids is a conflict. It is false for older ids, with
    which the files are mounted in any case.
    """
    fault: str = ""
    """Why the node refuses this assignment; the service's existing files stay.

    The node sets it, or a manager does in a placeholder without files.
    """
    templates: tuple[TemplateText, ...] = ()
    """The source text of the service's templates.

    It is set only in the manifest that the node saves in a mount, because the mounted files are
    already rendered.
    """
    signing: SigningPolicy | None = None
    """Which images may have its files; None: any. It changes without a new `spec_number`."""
    retained: tuple[str, ...] = ()
    """Ids of secrets and configs whose mounted files stay as they are, beside `files`."""
    labels: tuple[str, ...] = ()
    """The labels of the spec, each as `KEY=VALUE`. Managers up to 0.2.0 send none."""
    kept: tuple[FormerTaskVersion, ...] = ()
    """The versions that may stay on the node after the task moved while the node was down.

    It applies if `spec_number` is `FORMER_TASK`. The agent removes the files of all other versions.
    """
    withheld: tuple[FileSpec, ...] | None = None
    """The files of a service that is too large for the node, without their template inserts.

    It is set only in that service's placeholder. The agent erases the secrets that are not among
    these files. Agents up to 0.6.0 ignore it.
    """


# --- agent to manager ---


class EnvelopeKey(msgspec.Struct, frozen=True, array_like=True):
    """A public key of the agent's process, to which values are sealed."""

    suite: str
    """"mlkem768-x25519" (both keys, 1184 and 32 bytes) or "x25519" (32 bytes)."""
    public_key: bytes


class Hello(msgspec.Struct, frozen=True, tag="hello"):
    """Opens a session."""

    formats: tuple[int, ...]
    agent_version: str
    boot_id: str
    mounts: str
    strength: str
    held: tuple[VersionKey, ...]
    """Versions whose values the agent still has, so they are not sent again."""
    highest: RevisionPair | None
    """The highest revision seen; a manager with an older state catches up first or refuses."""
    envelope_keys: tuple[EnvelopeKey, ...] = ()
    """Keys for sealing values; a session without any is refused."""
    knows_ids: bool = False
    """Whether the agent checks if ids are in use on its node, and finds accounts by name."""
    renders: bool = False
    """Whether the agent renders templates; an older agent would write them unrendered."""
    renews_early: bool = False
    """Whether the agent accepts RenewEarly; an older agent would end the session."""
    names: dict[str, str] = msgspec.field(default_factory=dict)
    """The names of the secrets in `held`, by id. Configs have none. 0.1.0 ignores it."""
    capabilities: tuple[str, ...] = ()
    """What the agent supports beyond 0.2.0; a manager ignores names that it does not know."""
    held_parts: int = 0
    """How many Held messages follow a Welcome that lists `PARTS`."""
    size_bytes: int = 0
    """The size of each service's mount, or 0 if the sizes differ, as with given volumes."""
    assignments_bytes: int = 0
    """How much memory the agent has for assignments, excluding values; 0 if unknown."""


class Held(msgspec.Struct, frozen=True, tag="held"):
    """Carries the entries of `Hello.held` and `Hello.names` that did not fit into the Hello."""

    held: tuple[VersionKey, ...]
    names: dict[str, str]


class HeldFile(msgspec.Struct, frozen=True, array_like=True, order=True):
    """A mounted file, without its content."""

    service_id: str
    service: str
    secret_id: str
    version: int
    name: str
    target: str
    config: bool
    is_lapsed: bool = False
    """Whether it was wiped at the end of its lease. 0.3.0 ignores this."""


class HeldPolicy(msgspec.Struct, frozen=True, array_like=True):
    """The signing policy that an agent last received for a service, by the service's name."""

    service: str
    teams: tuple[str, ...]
    incarnation: str


class Inventory(msgspec.Struct, frozen=True, tag="inventory"):
    """Responds to InventoryRequest with the node's mounted files, in one or more messages."""

    files: tuple[HeldFile, ...]
    is_last: bool
    policies: tuple[HeldPolicy, ...] = ()


class ServiceResult(msgspec.Struct, frozen=True, array_like=True):
    """The result for one service after a Snapshot or Delta."""

    service_id: str
    mounted: tuple[VersionKey, ...]
    error: str = ""
    """Empty if the files are in place."""
    spec_number: int = 0
    """The `spec_number` of the assignment."""
    warning: str = ""
    """Why the next change will fail, although the files are in place now. 0.1.0 ignores it."""
    notice: str | None = None
    """Why the service's programs do not use these files yet. Agents up to 0.3.0 omit it."""
    fixed_programs: dict[str, tuple[str, ...]] = {}
    """The programs that got the files as environment variables and are never restarted.

    Each program's name maps to the targets that it lacks. Agents up to 0.4.0 omit this field.
    """


class Ack(msgspec.Struct, frozen=True, tag="ack"):
    """Reports that `revision` was applied: `services` that changed, and `dropped` ones."""

    revision: RevisionPair
    services: tuple[ServiceResult, ...]
    dropped: tuple[str, ...] = ()


class Resync(msgspec.Struct, frozen=True, tag="resync"):
    """Requests a Snapshot after a gap, or if values are missing."""

    held: tuple[VersionKey, ...]


class SigningRequest(msgspec.Struct, frozen=True, tag="csr"):
    """Requests a new certificate for the node."""

    csr: bytes


class HealthReport(msgspec.Struct, frozen=True, tag="health"):
    """Reports a service's health with its mounted versions; sent when it changes."""

    service_id: str
    spec_number: int
    mounted: tuple[VersionKey, ...]
    """The mounted versions during the check."""
    healthy: bool
    detail: str = ""
    """The reason if unhealthy: exit status, HTTP status or timeout; never output of the check."""


class OnChangeResult(msgspec.Struct, frozen=True, tag="on-change"):
    """Reports whether a service's programs were notified of new files.

    Sent only to a manager whose Welcome accepts it: others would end the session.
    """

    service_id: str
    mounted: tuple[VersionKey, ...]
    """The versions that were mounted at the time of the notification."""
    error: str = ""
    """Why the programs were not notified. It never contains the command's output."""
    fixed_programs: dict[str, tuple[str, ...]] = {}
    """The programs that are never restarted; see `ServiceResult.fixed_programs`."""


class ContainerImage(msgspec.Struct, frozen=True, array_like=True):
    """The image of a running container."""

    container: str
    """The container's id, as `docker ps` prints it."""
    digests: tuple[str, ...]
    """The image's id, then its other digests, each as `sha256:HEX`."""


class VolumeUse(msgspec.Struct, frozen=True, array_like=True):
    """A volume of the node's container engine that holds a service's files."""

    volume: str
    containers: tuple[str, ...]
    """The ids of the running containers that see it, as `docker ps` prints them."""
    error: str = ""
    """Why the volume lacks files, or why a container was not notified."""
    images: tuple[ContainerImage, ...] = ()
    """The images of the running containers.

    They only serve to preview a withdrawal or a new signing policy. No decision depends on them.
    """
    is_fixed: bool | None = None
    """Whether a wrapper script reads the volume only at startup and is never restarted.

    None means unknown.
    """
    restarts_at_renewal: bool = False
    """Whether each renewal of the service's certificate restarts running containers."""


class VolumeReport(msgspec.Struct, frozen=True, tag="volumes"):
    """Reports the volumes with a service's files; sent when they or their containers change.

    Sent only to a manager whose Welcome accepts OnChangeResult: others would end the session.
    """

    service_id: str
    volumes: tuple[VolumeUse, ...]


class BlockedContainer(msgspec.Struct, frozen=True, array_like=True):
    """A container that does not run because one of its volumes was refused."""

    container: str
    """The container's name, or empty if the agent cannot query the container engine."""
    volume: str
    service: str
    """The service named in the volume's options, which may not exist."""
    reason: str


class EngineReport(msgspec.Struct, frozen=True, tag="engine"):
    """Reports the node's blocked containers; sent in each session and when it changes.

    Sent only to a manager whose Welcome lists `ENGINE_REPORTS`.
    """

    held: tuple[BlockedContainer, ...] = ()
    cannot_start: str = ""
    """Why the agent cannot start blocked containers; empty if it can, or has no volumes."""


class Use(StrEnum):
    """Whether a program or container on a node uses a service's files."""

    RUNNING = "running"
    IDLE = "idle"
    UNKNOWN = "unknown"


class ProgramWithoutFiles(msgspec.Struct, frozen=True, array_like=True, order=True):
    """A running program whose service's files were removed from the node."""

    service: str
    """The name of the service, which may no longer exist."""
    program: str
    """`process PID` or `container ID`."""


class UseReport(msgspec.Struct, frozen=True, tag="use"):
    """Reports whether programs use the files of the services named in a UseRequest.

    `number` is the request's number, or 0 before the first request. The report is sent again
    whenever it changes.

    Sent only to a manager whose Welcome lists `USE`.
    """

    number: int
    uses: dict[str, Use]
    """Whether each service's files are in use, by service id."""
    without_files: tuple[ProgramWithoutFiles, ...] = ()


class ServiceSigningRequest(msgspec.Struct, frozen=True, omit_defaults=True, tag="service-csr"):
    """Requests a certificate for a service on this node; the key stays on the node."""

    service_id: str
    csr: bytes
    fit: tuple[float, float] | None = None
    """The node's conditions for the certificate's dates, or None if it accepts any dates.

    The first number is the node's time in Unix seconds, at which the certificate must be valid. The
    second is the largest fraction of its lifetime that may have passed by then.
    """


class LogLine(msgspec.Struct, frozen=True, array_like=True):
    """One line of a service's output."""

    time_s: float
    """Unix seconds, by the node's clock."""
    stream: str
    """"stdout" or "stderr"."""
    text: str


class LogChunk(msgspec.Struct, frozen=True, tag="logs"):
    """The response to the LogRequest with the same `number`."""

    number: int
    lines: tuple[LogLine, ...]
    cursor_s: float
    """`after_s` for the next LogRequest."""
    error: str = ""
    """An error code if there are no lines."""


class LeaseRequest(msgspec.Struct, frozen=True, tag="lease?"):
    """Requests a longer lease; the Lease has the same `number`.

    The agent counts the lease from when it sent this request.
    """

    number: int


# --- manager to agent ---


class InventoryRequest(msgspec.Struct, frozen=True, tag="inventory?"):
    """Requests the list of mounted files before a Welcome or Refusal, after a restore.

    Sent only to an agent whose Hello lists `INVENTORY`.
    """


class Welcome(msgspec.Struct, frozen=True, tag="welcome"):
    """The manager's response to Hello, which accepts the session."""

    format: int
    session_id: str
    manager_id: str
    lease_s: float
    managers: tuple[str, ...]
    """host:port of every manager's session listener, for failover."""
    join_addresses: tuple[str, ...]
    """The host:port of every manager's join listener, where an expired certificate is renewed."""
    suite: str
    """The cipher suite that the manager chose from `Hello.envelope_keys` for sealing values."""
    on_change_results: bool = False
    """Whether the manager accepts OnChangeResult and VolumeReport."""
    capabilities: tuple[str, ...] = ()
    """What the manager supports beyond 0.2.0; an agent ignores names that it does not know."""


class Managers(msgspec.Struct, frozen=True, tag="managers"):
    """Replaces the addresses of the Welcome after a manager joined or was removed."""

    managers: tuple[str, ...]
    join_addresses: tuple[str, ...]


class Value(msgspec.Struct, frozen=True, array_like=True):
    """A secret version's value, sealed under the key of its message."""

    secret_id: str
    version: int
    sealed: bytes

    def __repr__(self) -> str:
        return f"Value(secret_id={self.secret_id!r}, version={self.version})"


class Values(msgspec.Struct, frozen=True, tag="values"):
    """Values for the next Snapshot or Delta, sealed by `cluster.pki.node_envelope`."""

    values: tuple[Value, ...]
    sealed_key: bytes = b""
    """The message key, sealed by HPKE to the node's key."""


class ManifestPart(msgspec.Struct, frozen=True, tag="part"):
    """Carries some of the services of a Snapshot or Delta that is too large for one message.

    The agent applies nothing until the Snapshot or Delta itself has arrived.
    """

    number: int
    """The index of this part within its manifest, starting at 0."""
    services: tuple[ServiceAssignment, ...]


class Snapshot(msgspec.Struct, frozen=True, tag="snapshot", omit_defaults=True):
    """All assignments of the node at `revision`; the agent removes everything else."""

    revision: RevisionPair
    services: tuple[ServiceAssignment, ...]
    request_ids: tuple[str, ...] = ()
    """Ids of the requests that caused the changes; only for the node's log."""
    parts: int = 0
    """The number of preceding ManifestPart messages, which carry the other services."""


class Delta(msgspec.Struct, frozen=True, tag="delta", omit_defaults=True):
    """What changed between `base` and `revision`."""

    base: RevisionPair
    revision: RevisionPair
    changed: tuple[ServiceAssignment, ...]
    removed: tuple[str, ...]
    request_ids: tuple[str, ...] = ()
    """Ids of the requests that caused the changes; only for the node's log."""
    parts: int = 0
    """The number of preceding ManifestPart messages, which carry the other changed services."""


class Certificate(msgspec.Struct, frozen=True, tag="certificate"):
    """A new certificate chain (DER, leaf first) and the trust bundle (DER lists)."""

    chain: tuple[bytes, ...]
    roots: tuple[bytes, ...]
    control: tuple[bytes, ...]
    workload: tuple[bytes, ...]


class ServiceCertificate(msgspec.Struct, frozen=True, tag="service-certificate"):
    """A service's new certificate chain, and the authorities for its peers."""

    service_id: str
    chain: tuple[bytes, ...]
    """The certificate chain in DER, leaf first."""
    anchors: tuple[bytes, ...]
    """DER: the workload authorities as self-signed certificates."""
    life_s: float
    """The lifetime of the leaf certificate, counted from when it was issued."""


class ServiceCertificateRefused(msgspec.Struct, frozen=True, tag="service-certificate-refused"):
    """Refuses a ServiceSigningRequest with an error code; the session continues."""

    service_id: str
    code: str


class RenewEarly(msgspec.Struct, frozen=True, tag="renew"):
    """Asks the agent to renew certificates soon, because an authority is replaced."""

    service_ids: tuple[str, ...]
    """The services whose certificates must be renewed."""
    node: bool = False
    """Whether the node's own certificate must be renewed too."""


class LogRequest(msgspec.Struct, frozen=True, tag="logs?"):
    """Requests lines of a service's output; the agent responds with one LogChunk."""

    number: int
    service_id: str
    tail: int
    """The maximum number of lines to return."""
    after_s: float | None = None
    """The cursor of an earlier chunk, for the lines after it; None: the last lines."""


class UseRequest(msgspec.Struct, frozen=True, tag="use?"):
    """Asks the agent to report whether these services' files are in use.

    It replaces any earlier request, and is sent only if the Hello lists `USE`.
    """

    number: int
    service_ids: tuple[str, ...]


class Lease(msgspec.Struct, frozen=True, tag="lease"):
    """Grants a lease of `lease_s`, counted from when LeaseRequest `number` was sent."""

    number: int
    lease_s: float


class MajorityState(msgspec.Struct, frozen=True, tag="majority"):
    """Reports whether the manager is cut off from the majority.

    If it is, the agent tries the other managers and keeps this session meanwhile. If not, the agent
    responds with a LeaseRequest.
    """

    is_lost: bool


class Wipe(msgspec.Struct, frozen=True, tag="wipe"):
    """Orders an evicted agent to wipe all files; the agent responds with an empty Ack."""

    reason: str


class Refusal(msgspec.Struct, frozen=True, tag="refusal"):
    """Refuses a request or ends the session, with a code of `cluster.protocol.errors`."""

    code: str
    message: str


FromAgent = (
    Hello
    | Held
    | Inventory
    | Ack
    | Resync
    | SigningRequest
    | HealthReport
    | OnChangeResult
    | VolumeReport
    | EngineReport
    | UseReport
    | ServiceSigningRequest
    | LogChunk
    | LeaseRequest
)
FromManager = (
    InventoryRequest
    | Welcome
    | Managers
    | Values
    | ManifestPart
    | Snapshot
    | Delta
    | Certificate
    | ServiceCertificate
    | ServiceCertificateRefused
    | RenewEarly
    | LogRequest
    | UseRequest
    | Lease
    | MajorityState
    | Wipe
    | Refusal
)

_ENCODER = msgspec.msgpack.Encoder()
_FROM_AGENT: msgspec.msgpack.Decoder[FromAgent] = msgspec.msgpack.Decoder(FromAgent)
_FROM_MANAGER: msgspec.msgpack.Decoder[FromManager] = msgspec.msgpack.Decoder(FromManager)


def encode(message: FromAgent | FromManager) -> bytes:
    """Return the message as msgpack."""
    return _ENCODER.encode(message)


def decode_from_agent(data: bytes) -> FromAgent:
    """Return an agent's message, or raise MalformedMessage, which does not quote the data."""
    if len(data) > MAX_AGENT_MESSAGE_BYTES:
        raise MalformedMessage
    try:
        return _FROM_AGENT.decode(data)
    except UNDECODABLE:
        raise MalformedMessage from None


def decode_from_manager(data: bytes) -> FromManager:
    """Return a manager's message, or raise MalformedMessage."""
    if len(data) > MAX_MESSAGE_BYTES:
        raise MalformedMessage
    try:
        return _FROM_MANAGER.decode(data)
    except UNDECODABLE:
        raise MalformedMessage from None
