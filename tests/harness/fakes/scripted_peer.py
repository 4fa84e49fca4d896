"""The other end of an agent's session, for unit tests: it sends the assignments that a test wrote.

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


def value_of(key: VersionKey) -> bytes:
    """The value of a version: made up, but different for each."""
    return f"value of {key.secret_id} version {key.version}".encode()


@dataclass
class _Sent:
    """What the agent has on one connection. A value is left out if the agent says it has it."""

    recipient: Recipient
    revision: RevisionPair
    services: dict[str, ServiceAssignment] = field(default_factory=dict)
    versions: set[VersionKey] = field(default_factory=set)


class ScriptedPeer:
    """Takes and returns messages; the caller carries them."""

    address, join_address = "m:1", "m:2"

    def __init__(self, *services: ServiceAssignment) -> None:
        self.revision = RevisionPair(1, "first", 0)
        self.lease_s = 60.0
        self.grants_leases = True
        self.acks: list[wire.Ack] = []
        self.health: list[wire.HealthReport] = []
        self.notified: list[wire.OnChangeResult] | None = None
        """None: as release 0.1.0, which knows no such message."""
        self.logs: list[wire.LogChunk] | None = None
        """None: no log is expected."""
        self.volumes: list[wire.VolumeReport] = []
        self._sent: dict[int, _Sent] = {}
        self.assign(*services)

    def assign(self, *services: ServiceAssignment) -> None:
        """Set what the next manifest says."""
        self.services = {one.service_id: one for one in services}
        self.revision = replace(self.revision, number=self.revision.number + 1)

    def receive(self, link: int, message: wire.FromAgent) -> list[wire.FromManager]:
        """Return the responses to a message."""
        match message:
            case wire.Hello():
                return [self._welcome(link, message), *self._snapshot(link, message.held)]
            case wire.Resync():
                return self._snapshot(link, message.held)
            case wire.LeaseRequest() if self.grants_leases:
                return [wire.Lease(message.number, self.lease_s)]
            case wire.SigningRequest():
                return [self._certificate(message.csr)]
        self._record(message)
        return []

    def changes(self, link: int) -> list[wire.FromManager]:
        """Return the last `assign` as a delta, unless the connection has it."""
        sent = self._sent.get(link)
        if sent is None or sent.revision == self.revision:
            return []
        plan = difference(sent.services, self.services)
        delta = wire.Delta(sent.revision, self.revision, plan.changed, plan.removed)
        sent.revision, sent.services = self.revision, self.services
        return [self._values(link, plan.changed), delta]

    def _welcome(self, link: int, hello: wire.Hello) -> wire.Welcome:
        recipient = Recipient.choose(hello.envelope_keys, NODE_ID, f"s{link}")
        self._sent[link] = _Sent(recipient, self.revision)
        return wire.Welcome(
            1, f"s{link}", "m1", self.lease_s, (self.address,), (self.join_address,),
            recipient.suite, on_change_results=self.notified is not None,
        )  # fmt: skip

    def _snapshot(self, link: int, held: Sequence[VersionKey]) -> list[wire.FromManager]:
        self._sent[link] = _Sent(self._sent[link].recipient, self.revision, self.services, {*held})
        services = tuple(self.services.values())
        return [self._values(link, services), wire.Snapshot(self.revision, services)]

    def _values(self, link: int, services: tuple[ServiceAssignment, ...]) -> wire.Values:
        sent = self._sent[link]
        missing = {key for one in services for key in versions_of(one)} - sent.versions
        sent.versions |= missing
        values = [(key, SecretBytes(value_of(key))) for key in sorted(missing, key=str)]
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
            case wire.OnChangeResult() | wire.VolumeReport() if self.notified is None:
                raise AssertionError("0.1.0 ends the session")
            case wire.OnChangeResult():
                self.notified.append(message)
            case wire.VolumeReport():
                self.volumes.append(message)


def service(
    name: str,
    *files: tuple[str, int],
    uid: int = 1000,
    wipe: bool = False,
    leases: Mapping[str, float | None] | None = None,
) -> ServiceAssignment:
    """Return an assignment whose files are (secret, version) pairs, targets named by the secret.

    Those in `leases` are wiped at the end of a lease of their own.
    """
    own = leases or {}
    specs = tuple(
        FileSpec(s, s, s, v, None, None, 0o440, wipe or s in own, own.get(s)) for s, v in files
    )
    return ServiceAssignment(f"id-{name}", name, uid, uid, 1, specs)
