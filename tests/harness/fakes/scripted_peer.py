"""A fake manager for unit tests of the agent, which sends the assignments that a test supplies.

They may be ones that no manager would send. The peer has no store and no rules, and it records what
the agent sends. Tests of an agent together with managers use `tests/harness/simulation`.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from msgspec.structs import replace

from strongroom.cluster.dispatcher.assignments import difference, versions_of
from strongroom.cluster.host.system import Entropy
from strongroom.cluster.pki.node_envelope import Recipient
from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.protocol.wire import FileSpec, RevisionPair, ServiceAssignment, VersionKey

NODE_ID = "node1"


def make_version_value(key: VersionKey) -> bytes:
    """Return a fake secret value that is unique to this secret and version."""
    return f"value of {key.secret_id} version {key.version}".encode()


@dataclass
class _ConnectionState:
    """The services and secret versions that the agent on one connection is known to have."""

    recipient: Recipient
    revision: RevisionPair
    services: dict[str, ServiceAssignment] = field(default_factory=dict)
    versions: set[VersionKey] = field(default_factory=set)


class ScriptedPeer:
    """A fake manager without a network: the caller passes messages in and delivers the replies."""

    address, join_address = "m:1", "m:2"

    def __init__(self, *services: ServiceAssignment) -> None:
        self.revision = RevisionPair(1, "first", 0)
        self.lease_s = 60.0
        self.grants_leases = True
        self.acks: list[wire.Ack] = []
        self.health: list[wire.HealthReport] = []
        self.notified: list[wire.OnChangeResult] = []
        self.logs: list[wire.LogChunk] | None = None
        """The received log chunks; None makes any log chunk fail the test."""
        self.volumes: list[wire.VolumeReport] = []
        self._sent: dict[int, _ConnectionState] = {}
        self.assign(*services)

    def assign(self, *services: ServiceAssignment) -> None:
        """Replace the services that are assigned to the node, and increment the revision."""
        self.services = {assignment.service_id: assignment for assignment in services}
        self.revision = replace(self.revision, number=self.revision.number + 1)

    def receive(self, connection_id: int, message: wire.FromAgent) -> list[wire.FromManager]:
        """Return the fake manager's responses to a message from the agent."""
        match message:
            case wire.Hello():
                return [
                    self._build_welcome(connection_id, message),
                    *self._build_snapshot(connection_id, message.held),
                ]
            case wire.Resync():
                return self._build_snapshot(connection_id, message.held)
            case wire.LeaseRequest() if self.grants_leases:
                return [wire.Lease(message.number, self.lease_s)]
            case wire.SigningRequest():
                return [self._certificate(message.csr)]
        self._record(message)
        return []

    def changes(self, connection_id: int) -> list[wire.FromManager]:
        """Return the messages that bring a connection up to date with the latest assignment."""
        sent = self._sent.get(connection_id)
        if sent is None or sent.revision == self.revision:
            return []
        plan = difference(sent.services, self.services)
        delta = wire.Delta(sent.revision, self.revision, plan.changed, plan.removed)
        sent.revision, sent.services = self.revision, self.services
        return [self._values(connection_id, plan.changed), delta]

    def _build_welcome(self, connection_id: int, hello: wire.Hello) -> wire.Welcome:
        recipient = Recipient.choose(hello.envelope_keys, NODE_ID, f"s{connection_id}")
        self._sent[connection_id] = _ConnectionState(recipient, self.revision)
        return wire.Welcome(
            1, f"s{connection_id}", "m1", self.lease_s, (self.address,), (self.join_address,),
            recipient.suite, True, wire.MANAGER_CAPABILITIES,
        )  # fmt: skip

    def _build_snapshot(
        self, connection_id: int, held: Sequence[VersionKey]
    ) -> list[wire.FromManager]:
        self._sent[connection_id] = _ConnectionState(
            self._sent[connection_id].recipient, self.revision, self.services, {*held}
        )
        services = tuple(self.services.values())
        return [
            self._values(connection_id, services),
            wire.Snapshot(self.revision, services),
        ]

    def _values(self, connection_id: int, services: tuple[ServiceAssignment, ...]) -> wire.Values:
        sent = self._sent[connection_id]
        missing = versions_of(services) - sent.versions
        sent.versions |= missing
        values = [(key, SecretBytes(make_version_value(key))) for key in sorted(missing, key=str)]
        return sent.recipient.seal(values, Entropy())

    def _certificate(self, _request: bytes) -> wire.Certificate:
        return wire.Certificate((b"leaf",), (b"root",), (b"control",), (b"workload",))

    def _record(self, message: wire.FromAgent) -> None:
        match message:
            case wire.Ack():
                self.acks.append(message)
            case wire.HealthReport():
                self.health.append(message)
            case wire.LogChunk():
                assert self.logs is not None, "nobody asked for a log"
                self.logs.append(message)
            case wire.OnChangeResult():
                self.notified.append(message)
            case wire.VolumeReport():
                self.volumes.append(message)


def build_service_assignment(
    name: str,
    *files: tuple[str, int],
    uid: int = 1000,
    wipe: bool = False,
    leases: Mapping[str, float | None] | None = None,
) -> ServiceAssignment:
    """Return a service's assignment with one file for each (secret name, version) pair.

    A secret in `leases` has its own lease, and its file is wiped when that lease expires.
    """
    own = leases or {}
    specs = tuple(
        FileSpec(s, s, s, v, None, None, 0o440, wipe or s in own, own.get(s)) for s, v in files
    )
    return ServiceAssignment(f"id-{name}", name, uid, uid, 1, specs)
