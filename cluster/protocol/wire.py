"""The messages between an agent and a manager, sent as msgpack over a WebSocket.

The agent sends Hello. The manager replies with Welcome, Values and a Snapshot. After each change,
the manager sends Values and a Delta. A Values message has the encrypted secret values that the next
Snapshot or Delta needs. The agent confirms each Snapshot or Delta with an Ack. If the agent has
missed a Delta, it sends Resync and gets a Snapshot.

The order of fields is part of the wire format. `FORMAT` is the format's version, and Hello lists
the versions that the agent supports. A *capability* is the name of a feature of the protocol. The
agent lists its capabilities in Hello, and the manager in Welcome. During an upgrade, either side
may be of release 0.9.0, which turns off what its peer does not announce. So both messages also
announce features that this release takes for granted. Reference: docs/reference/formats.md#session.
"""

from enum import StrEnum
from functools import cached_property
from typing import Final

import msgspec

from strongroom.cluster.protocol.errors import MalformedMessage
from strongroom.cluster.protocol.undecodable import UNDECODABLE

FORMAT: Final = 1
MAX_MESSAGE_BYTES: Final = 4 * 1024 * 1024
"""The maximum size of a manager's message. Many secret values are sent in several messages."""
MAX_AGENT_MESSAGE_BYTES: Final = 1024 * 1024
"""The maximum size of an agent's message."""
LOG_LINES: Final = 1_000
LOG_BYTES: Final = 131_072
"""The maximum size of the text in one LogChunk; `LOG_LINES` limits the number of lines."""
VALUES_PER_MESSAGE_BYTES: Final = 1024 * 1024
KEY_TARGET: Final = "tls.key"
CERTIFICATE_TARGETS: Final = ("tls.crt", KEY_TARGET, "ca.crt")
"""The file names of a service's certificate chain, private key and trusted CA certificates."""
CLOCK_DIFFERS: Final = "clock_differs"
"""The code in ServiceCertificateRefused if the node's clock differs from the manager's.

To the node, a new certificate would seem not yet valid, or too old.
"""
REQUEST_IDS: Final = 128
"""The maximum number of API request ids in a Snapshot or Delta. The agent logs these ids."""
AGENT_CAPABILITIES: Final = ("parts", "inventory", "use", "majority")
"""What a manager relies on in every agent. It refuses an agent whose Hello lacks any of these.

They stand for ManifestPart, InventoryRequest, UseRequest and MajorityState, and for obeying the
fields `retained` and `kept` of a ServiceAssignment.
"""
SIGNED_IMAGES: Final = "signed-images"
"""The capability that an agent announces if it enforces image signing policies."""
MANAGER_CAPABILITIES: Final = ("parts", "engine-reports", "use", "majority", "notices", "last-good")
"""What a manager announces in Welcome.

This release's agent does not read the list. An agent of 0.9.0 or earlier does, and would otherwise
withhold its reports on containers, on the use of files and on restarts.
"""
MAX_INVENTORY_PARTS: Final = 128
"""The maximum number of Inventory messages in response to one InventoryRequest."""
MAX_BLOCKED_CONTAINERS: Final = 64
"""The maximum number of blocked containers that one EngineReport message lists."""
MAX_HELD_PARTS: Final = 64
"""The maximum number of `Held` messages that an agent may send after its `Hello`."""
DEFERRED: Final = -1
"""A special `spec_number`, which means that a ServiceAssignment is only a placeholder.

The service's real files and settings follow in a later Delta.
"""
RETAINED: Final = -2
"""A special `spec_number`, which tells the agent to keep a service's files after a restore.

The restored store does not assign the service to this node. But the files contain versions that the
backup lacks, so deleting them could lose the last copy.
"""
FORMER_TASK: Final = -3
"""A special `spec_number`: the service's task moved elsewhere while this node was down."""


class RevisionPair(msgspec.Struct, frozen=True, array_like=True):
    """A store revision, which pairs an incarnation (`counter`, `unique`) with a `number`."""

    counter: int
    unique: str
    number: int


class VersionKey(msgspec.Struct, frozen=True, array_like=True):
    """Identifies one version of a secret, by the secret's id and the version number."""

    secret_id: str
    version: int


class Inserted(msgspec.Struct, frozen=True, array_like=True):
    """A version of a secret or config whose value the agent inserts into a template."""

    name: str
    """The name by which the template refers to the secret or config."""
    secret_id: str
    version: int
    wipe_on_lease_loss: bool
    lease_s: float | None
    """The lease duration of this value; see `FileSpec.lease_s`.

    If a template has several values, the shortest lease applies to the whole rendered file.
    """
    config: bool = False
    """True if `name` refers to a config, false if it refers to a secret."""


class FileSpec(msgspec.Struct, frozen=True, array_like=True):
    """Describes one file to mount for a service: its secret version, name, owner and mode."""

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
    """How long the node keeps the file without reaching a manager; None is the node's default."""
    config: bool = False
    """True if `name` refers to a config, false if it refers to a secret."""
    template: tuple[Inserted, ...] | None = None
    """The secrets and configs to insert into the file, or None if it is not a template."""


def has_lease(file: FileSpec) -> bool:
    """Return whether `file` has a lease, or is a template that includes a leased secret."""
    return file.wipe_on_lease_loss or any(
        insert.wipe_on_lease_loss for insert in file.template or ()
    )


class TemplateText(msgspec.Struct, frozen=True, array_like=True):
    """A template's source text, saved so that it can be rendered again when a secret changes."""

    target: str
    text: bytes


class HealthCheck(msgspec.Struct, frozen=True, array_like=True):
    """The settings of the health check that an agent runs for a service."""

    kind: str
    """The type of health check: "exec", "http" or "process".

    "exec" runs `command`. "http" fetches `url` from the node's loopback address. "process" checks
    that the service's process is still running.
    """
    command: tuple[str, ...] = ()
    url: str = ""
    interval_s: float = 1.0
    timeout_s: float = 5.0
    retries: int = 3
    """The number of consecutive failures after which the service is unhealthy."""


class TeamSignatures(msgspec.Struct, frozen=True, array_like=True):
    """The images that one team has signed, as sorted `sha256:HEX` digests."""

    team: str
    signed: tuple[str, ...]
    withdrawn: tuple[str, ...] = ()
    """The digests of the images for which all of the team's signatures were withdrawn."""
    is_complete: bool = False
    """Whether the manager is sure that it knows all of the team's signatures.

    A restore or a damaged record can lose signatures. The field is false if that may have happened
    since the team entered the policy. A missing signature then proves nothing, so it does not cost
    a running container its files.
    """


class SigningPolicy(msgspec.Struct, frozen=True, array_like=True):
    """The teams that must sign a container's image before the container gets a service's files.

    An image can have several digests, and each team may sign a different digest.
    """

    teams: tuple[TeamSignatures, ...]
    fault: str = ""
    """Why the manager could not determine the signing policy; normally empty.

    If this is set, no new container gets files, but running containers keep their files.
    """
    incarnation: str = ""
    """The random id of the store incarnation that this policy came from.

    A restore can lose the policy. The agent then reports its copy to a manager, with this id.
    """


class FormerTaskVersion(msgspec.Struct, frozen=True, array_like=True):
    """A secret version that a node may keep although its task has moved to another node.

    Leases still apply. The two lease fields work as in `FileSpec`, and come from the service's
    current settings.
    """

    secret_id: str
    version: int
    wipe_on_lease_loss: bool
    lease_s: float | None


class ServiceAssignment(msgspec.Struct, frozen=True, array_like=True, dict=True):
    """The files and settings of one service, as a manager sends them to a node.

    At each delivery, the manager and the agent look at all of the node's assignments, and nearly
    all are unchanged. So both keep an unchanged assignment as the same object, which computes each
    of its properties only once. The properties are not part of the message.
    """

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
    """Whether the cluster assigned `uid` and `gid` to this service alone.

    If so, the agent refuses to create the mount when a local account has the same ids. That account
    could read the files. Ids from older releases are exempt: the field is false for them.
    """
    fault: str = ""
    """Why the service's files cannot be updated on the node; normally empty.

    A manager sets this field instead of sending files. The agent also sets it, on its own copy. A
    fault alone does not remove the existing files.
    """
    templates: tuple[TemplateText, ...] = ()
    """The source text of the service's templates. Managers leave this empty.

    The agent saves the text here, in the mount's `..manifest` file, because it cannot recover the
    source from a rendered file.
    """
    signing: SigningPolicy | None = None
    """Which container images may get the service's files. None allows any image.

    This policy is not part of the service's spec, so a change does not affect `spec_number`.
    """
    retained: tuple[str, ...] = ()
    """The ids of the secrets and configs whose files the agent must leave unchanged.

    After a restore, this protects the versions that the node has but the backup lacks.
    """
    labels: tuple[str, ...] = ()
    """The service's labels, each as `KEY=VALUE`."""
    kept: tuple[FormerTaskVersion, ...] = ()
    """The secret versions that the node may keep although the service's task has moved away.

    The agent removes the service's other files. Used only if `spec_number` is `FORMER_TASK`.
    """
    withheld: tuple[FileSpec, ...] | None = None
    """The files that the manager could not send, because the node has no room for them.

    The agent needs the list to erase old secrets that the service no longer uses. The entries omit
    `template`. Agents up to 0.6.0 ignore this field.
    """

    @cached_property
    def versions(self) -> frozenset[VersionKey]:
        """The versions that the files hold."""
        return frozenset(VersionKey(file.secret_id, file.version) for file in self.files)

    @cached_property
    def sorted_versions(self) -> tuple[VersionKey, ...]:
        """The same versions, in the order in which an agent reports them."""
        return tuple(sorted(self.versions, key=lambda key: (key.secret_id, key.version)))

    @cached_property
    def has_leases(self) -> bool:
        """Whether any file has a lease."""
        return any(map(has_lease, self.files))

    @cached_property
    def insert_count(self) -> int:
        """The total number of secrets and configs that the templates insert."""
        return sum(len(file.template or ()) for file in self.files)


# --- agent to manager ---


class EnvelopeKey(msgspec.Struct, frozen=True, array_like=True):
    """A public key of the agent process, with which the manager encrypts secret values."""

    suite: str
    """The key's algorithm: "mlkem768-x25519" (a key of 1184 + 32 bytes) or "x25519" (32 bytes)."""
    public_key: bytes


class Hello(msgspec.Struct, frozen=True, tag="hello"):
    """The first message that an agent sends to a manager, to open a session."""

    formats: tuple[int, ...]
    agent_version: str
    boot_id: str
    mounts: str
    strength: str
    held: tuple[VersionKey, ...]
    """The secret versions that the agent already has, whose values the manager need not send."""
    highest: RevisionPair | None
    """The highest store revision that the agent has seen, if any.

    A manager that is behind this revision must catch up or refuse the session.
    """
    envelope_keys: tuple[EnvelopeKey, ...] = ()
    """The agent's public keys for encrypting secret values. At least one key is required."""
    knows_ids: bool = False
    """Always true. Otherwise a manager of 0.9.0 withholds services that run as an account."""
    renders: bool = False
    """Always true. Otherwise a manager of 0.9.0 withholds services with templates."""
    renews_early: bool = False
    """Always true. Otherwise a manager of 0.9.0 sends no RenewEarly."""
    capabilities: tuple[str, ...] = ()
    """`AGENT_CAPABILITIES`, `templates.CAPABILITIES`, and `SIGNED_IMAGES` if it applies.

    A manager ignores unknown names.
    """
    held_parts: int = 0
    """How many `Held` messages follow with the versions that did not fit into `held`."""
    size_bytes: int = 0
    """The size of each service's tmpfs. It is 0 if the sizes vary, as with given volumes."""
    assignments_bytes: int = 0
    """How much memory the agent allows for all of its ServiceAssignments, or 0 if unknown.

    Secret values do not count towards this limit.
    """


class Held(msgspec.Struct, frozen=True, tag="held"):
    """Continues a Hello's list of the versions that the agent holds, if the list is too long."""

    held: tuple[VersionKey, ...]
    names: dict[str, str] = {}
    """Always empty. A manager of 0.9.0 cannot decode the message without this field."""


class HeldFile(msgspec.Struct, frozen=True, array_like=True, order=True):
    """The metadata of a secret or config file that is mounted on a node."""

    service_id: str
    service: str
    secret_id: str
    version: int
    name: str
    target: str
    config: bool
    is_lapsed: bool = False
    """Whether the file was wiped because its lease expired."""


class HeldPolicy(msgspec.Struct, frozen=True, array_like=True):
    """The image signing policy that an agent last received for the service named `service`."""

    service: str
    teams: tuple[str, ...]
    incarnation: str


class Inventory(msgspec.Struct, frozen=True, tag="inventory"):
    """An agent's list of its mounted files, sent in one or more parts after InventoryRequest."""

    files: tuple[HeldFile, ...]
    is_last: bool
    policies: tuple[HeldPolicy, ...] = ()


class HeldVersion(msgspec.Struct, frozen=True, array_like=True):
    """A version that a service's files no longer contain, but that running programs still have."""

    secret_id: str
    version: int
    """The version's number, or 0 if the agent does not know it."""
    programs: str
    """The names of the programs and containers, for display."""


class ServiceResult(msgspec.Struct, frozen=True, array_like=True):
    """An agent's report on the outcome of applying a Snapshot or Delta to one service."""

    service_id: str
    mounted: tuple[VersionKey, ...]
    error: str = ""
    """Why the service's files could not be mounted; empty on success."""
    spec_number: int = 0
    """The `spec_number` of the ServiceAssignment that this result is about."""
    warning: str = ""
    """Why the next update of the files will fail, although this update succeeded."""
    notice: str | None = None
    """Why the service's programs do not use the new files yet, such as a pending restart.

    None leaves the stored notice as it is.
    """
    fixed_programs: dict[str, tuple[str, ...]] = {}
    """The programs that have secrets in their environment, and that no rotation restarts.

    Maps each program's name to the files that it did not get as variables. The program misses every
    change to the service's other files. Agents up to 0.4.0 omit this field.
    """
    certificate_invalid: bool = False
    """Whether the service's certificate is not valid by the node's clock; from release 0.8.0."""
    codes: tuple[str, ...] = ()
    """The `NoticeCode`s of `notice`. Agents up to 0.9.0 omit this field."""
    held: tuple[HeldVersion, ...] = ()
    """The replaced versions that programs still have. Agents up to 0.9.0 omit this field."""


class Ack(msgspec.Struct, frozen=True, tag="ack"):
    """An agent's confirmation that it has applied the Snapshot or Delta for `revision`.

    `services` has a result for each changed service. `dropped` has the ids of removed services.
    """

    revision: RevisionPair
    services: tuple[ServiceResult, ...]
    dropped: tuple[str, ...] = ()


class Resync(msgspec.Struct, frozen=True, tag="resync"):
    """An agent's request for a full Snapshot, because it missed a Delta or lacks secret values."""

    held: tuple[VersionKey, ...]


class SigningRequest(msgspec.Struct, frozen=True, tag="csr"):
    """Requests a new certificate for the node."""

    csr: bytes


class HealthReport(msgspec.Struct, frozen=True, tag="health"):
    """An agent's report of a health check's result, sent whenever the result changes."""

    service_id: str
    spec_number: int
    mounted: tuple[VersionKey, ...]
    """The secret versions that were mounted while the health check ran."""
    healthy: bool
    detail: str = ""
    """Why the health check failed: an exit status, an HTTP status or a timeout.

    The text never includes the check's output.
    """
    is_skipped: bool = False
    """Whether the node is not allowed to run the check. Agents up to 0.9.0 omit this field."""


class OnChangeResult(msgspec.Struct, frozen=True, tag="on-change"):
    """An agent's report on whether a service's programs were notified of new files."""

    service_id: str
    mounted: tuple[VersionKey, ...]
    """The secret versions that were mounted when the service's programs were notified."""
    error: str = ""
    """Why the service's programs were not notified of new files; empty on success.

    The text never includes the output of the on-change command.
    """
    fixed_programs: dict[str, tuple[str, ...]] = {}
    """The programs that keep the secrets they started with; see `ServiceResult.fixed_programs`."""
    certificate_invalid: bool = False
    """Whether the service's certificate is not valid by the node's clock; from release 0.8.0."""
    codes: tuple[str, ...] = ()
    """The `NoticeCode`s of `error`. Agents up to 0.9.0 omit this field."""
    held: tuple[HeldVersion, ...] = ()
    """The replaced versions that programs still have. Agents up to 0.9.0 omit this field."""


class ContainerImage(msgspec.Struct, frozen=True, array_like=True):
    """The image of a running container."""

    container: str
    """The container's id, as `docker ps` prints it."""
    digests: tuple[str, ...]
    """The image's id, then its other digests, each as `sha256:HEX`."""


class VolumeUse(msgspec.Struct, frozen=True, array_like=True):
    """The status of a container volume, such as a Docker volume, with a service's files."""

    volume: str
    containers: tuple[str, ...]
    """The ids of the running containers that mount the volume, as `docker ps` prints them."""
    error: str = ""
    """Why the volume lacks files, or why a container was not notified of changed files."""
    images: tuple[ContainerImage, ...] = ()
    """The images of the running containers that mount the volume.

    Managers use this field only to preview the effect of withdrawing a signature or changing a
    signing policy. No access decision depends on it.
    """
    is_fixed: bool | None = None
    """Whether the volume's containers keep the secret values that they started with.

    True if a wrapper script reads the secrets at startup and the containers are not restarted after
    a change. None means unknown.
    """
    restarts_at_renewal: bool = False
    """Whether each renewal of the service's certificate restarts running containers."""


class VolumeReport(msgspec.Struct, frozen=True, tag="volumes"):
    """An agent's list of the container volumes that have a service's files.

    It is sent whenever the volumes or their containers change.
    """

    service_id: str
    volumes: tuple[VolumeUse, ...]


class BlockedContainer(msgspec.Struct, frozen=True, array_like=True):
    """A container that cannot start because the agent refused to mount one of its volumes."""

    container: str
    """The container's name, or empty if the agent cannot query the container engine."""
    volume: str
    service: str
    """The service name in the volume's options. There may be no service with this name."""
    reason: str


class EngineReport(msgspec.Struct, frozen=True, tag="engine"):
    """An agent's report on its container engine, such as Docker.

    `held` lists the containers that cannot start until they get their files. The agent sends the
    report once in each session, and again whenever the list changes.
    """

    held: tuple[BlockedContainer, ...] = ()
    cannot_start: str = ""
    """Why the agent will be unable to start the blocked containers when their files arrive.

    Normally empty. Always empty if the agent provides no container volumes.
    """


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
    """A text that identifies the program, in the form `process PID` or `container ID`."""


class UseReport(msgspec.Struct, frozen=True, tag="use"):
    """An agent's response to a UseRequest: which services' files are still in use.

    `number` repeats the latest request's number (0 if there was none). The agent resends the report
    whenever it changes.
    """

    number: int
    uses: dict[str, Use]
    """Whether each service's files are in use, by service id."""
    without_files: tuple[ProgramWithoutFiles, ...] = ()


class ServiceSigningRequest(msgspec.Struct, frozen=True, omit_defaults=True, tag="service-csr"):
    """An agent's request for a service's certificate. The private key stays on the node."""

    service_id: str
    csr: bytes
    fit: tuple[float, float] | None = None
    """The node's conditions on the certificate's dates; None accepts any dates.

    The manager's clock may differ from the node's. So the node sends (its Unix time, a fraction).
    For example, `(t, 0.5)` asks for a certificate that is in the first half of its lifetime at `t`.
    """


class LogLine(msgspec.Struct, frozen=True, array_like=True):
    """One line of a service's output."""

    time_s: float
    """When the line was printed, as a Unix timestamp from the node's clock."""
    stream: str
    """The stream that the line was printed to: "stdout" or "stderr"."""
    text: str


class LogChunk(msgspec.Struct, frozen=True, tag="logs"):
    """Lines of a service's output, sent in response to the LogRequest with the same `number`."""

    number: int
    lines: tuple[LogLine, ...]
    cursor_s: float
    """The log position to pass as `LogRequest.after_s` to get only newer lines."""
    error: str = ""
    """An error code if the agent could not return the service's output; otherwise empty."""


class LeaseRequest(msgspec.Struct, frozen=True, tag="lease?"):
    """An agent's request to renew its lease. The manager's Lease reply repeats `number`.

    The renewed lease is measured from the time when the agent sent this request.
    """

    number: int


# --- manager to agent ---


class InventoryRequest(msgspec.Struct, frozen=True, tag="inventory?"):
    """Asks an agent to list its mounted files, after a restore.

    The manager sends this before its Welcome or Refusal.
    """


class Welcome(msgspec.Struct, frozen=True, tag="welcome"):
    """The message with which a manager accepts a session, in response to an agent's Hello."""

    format: int
    session_id: str
    manager_id: str
    lease_s: float
    managers: tuple[str, ...]
    """The host:port at which each manager accepts agent sessions, for failover."""
    join_addresses: tuple[str, ...]
    """The host:port of every manager's join listener, where an expired certificate is renewed."""
    suite: str
    """The algorithm of the key in `Hello.envelope_keys` with which the manager encrypts values."""
    on_change_results: bool = False
    """Always true. Otherwise an agent of 0.9.0 sends no OnChangeResult or VolumeReport."""
    capabilities: tuple[str, ...] = ()
    """Always `MANAGER_CAPABILITIES`."""


class Managers(msgspec.Struct, frozen=True, tag="managers"):
    """The updated addresses of all managers, sent to agents when a manager joins or is removed."""

    managers: tuple[str, ...]
    join_addresses: tuple[str, ...]


class Value(msgspec.Struct, frozen=True, array_like=True):
    """A secret version's value, encrypted with the key of the enclosing Values message."""

    secret_id: str
    version: int
    sealed: bytes

    def __repr__(self) -> str:
        return f"Value(secret_id={self.secret_id!r}, version={self.version})"


class Values(msgspec.Struct, frozen=True, tag="values"):
    """The encrypted secret values that the next Snapshot or Delta needs.

    `cluster.pki.node_envelope` encrypts and decrypts them.
    """

    values: tuple[Value, ...]
    sealed_key: bytes = b""
    """The key that decrypts `values`, itself encrypted with HPKE to the agent's public key."""


class ManifestPart(msgspec.Struct, frozen=True, tag="part"):
    """Carries some of the services of a Snapshot or Delta that is too large for one message.

    The agent applies nothing until the Snapshot or Delta itself has arrived.
    """

    number: int
    """The index of this part among the parts of one Snapshot or Delta, starting at 0."""
    services: tuple[ServiceAssignment, ...]


class Snapshot(msgspec.Struct, frozen=True, tag="snapshot", omit_defaults=True):
    """The full list of a node's services at `revision`. The agent removes unlisted services."""

    revision: RevisionPair
    services: tuple[ServiceAssignment, ...]
    request_ids: tuple[str, ...] = ()
    """The ids of the API requests whose changes this message delivers, used only for logging."""
    parts: int = 0
    """The number of preceding ManifestPart messages, which carry the rest of `services`."""


class Delta(msgspec.Struct, frozen=True, tag="delta", omit_defaults=True):
    """The changes to a node's services between the store revisions `base` and `revision`."""

    base: RevisionPair
    revision: RevisionPair
    changed: tuple[ServiceAssignment, ...]
    removed: tuple[str, ...]
    request_ids: tuple[str, ...] = ()
    """The ids of the API requests whose changes this message delivers, used only for logging."""
    parts: int = 0
    """The number of preceding ManifestPart messages, which carry the rest of `changed`."""


class Certificate(msgspec.Struct, frozen=True, tag="certificate"):
    """A node's new certificate chain (leaf first) and the CA certificates to trust, all in DER."""

    chain: tuple[bytes, ...]
    roots: tuple[bytes, ...]
    control: tuple[bytes, ...]
    workload: tuple[bytes, ...]


class ServiceCertificate(msgspec.Struct, frozen=True, tag="service-certificate"):
    """A service's new certificate chain, and the CA certificates for verifying other services."""

    service_id: str
    chain: tuple[bytes, ...]
    """The certificate chain in DER, leaf first."""
    anchors: tuple[bytes, ...]
    """The self-signed certificates of the workload CAs that the service should trust, in DER."""
    life_s: float
    """The lifetime of the leaf certificate, counted from when it was issued."""


class ServiceCertificateRefused(msgspec.Struct, frozen=True, tag="service-certificate-refused"):
    """Refuses a ServiceSigningRequest with an error code; the session continues."""

    service_id: str
    code: str


class RenewEarly(msgspec.Struct, frozen=True, tag="renew"):
    """A manager's request that the agent renew certificates soon, because of a CA rotation."""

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
    """Where to continue reading: the `cursor_s` of an earlier LogChunk.

    Only newer lines are returned. With None, the agent returns the most recent lines.
    """


class UseRequest(msgspec.Struct, frozen=True, tag="use?"):
    """Asks the agent to report whether the files of the services in `service_ids` are in use.

    It replaces any earlier UseRequest.
    """

    number: int
    service_ids: tuple[str, ...]


class Lease(msgspec.Struct, frozen=True, tag="lease"):
    """A manager's response to the LeaseRequest with the same `number`.

    The lease lasts `lease_s` seconds from the time when the agent sent that request.
    """

    number: int
    lease_s: float


class MajorityState(msgspec.Struct, frozen=True, tag="majority"):
    """Tells an agent whether its manager is cut off from the majority of managers.

    If `is_lost` is true, the agent tries the other managers, but keeps this session open. If it is
    false, the agent responds with a LeaseRequest.
    """

    is_lost: bool


class Wipe(msgspec.Struct, frozen=True, tag="wipe"):
    """Orders an evicted agent to wipe all files; the agent responds with an empty Ack."""

    reason: str


class Refusal(msgspec.Struct, frozen=True, omit_defaults=True, tag="refusal"):
    """A manager's error message, which refuses an agent's request or ends the session.

    `code` is the code of an exception class in `cluster.protocol.errors`, and `reason` a `Reason`.
    """

    code: str
    message: str
    reason: str | None = None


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
    """Decode a message from an agent, or raise MalformedMessage without revealing `data`."""
    if len(data) > MAX_AGENT_MESSAGE_BYTES:
        raise MalformedMessage
    try:
        return _FROM_AGENT.decode(data)
    except UNDECODABLE:
        raise MalformedMessage from None


def decode_from_manager(data: bytes) -> FromManager:
    """Decode a message from a manager, or raise MalformedMessage."""
    if len(data) > MAX_MESSAGE_BYTES:
        raise MalformedMessage
    try:
        return _FROM_MANAGER.decode(data)
    except UNDECODABLE:
        raise MalformedMessage from None
