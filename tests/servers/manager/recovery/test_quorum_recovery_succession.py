"""Detecting that the cluster was recovered without this manager."""

import asyncio
import ssl
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.serialization import Encoding

from strongroom.cluster.config import Config
from strongroom.cluster.engine.etcd_member import EtcdMember, MemberSettings
from strongroom.cluster.engine.etcd_peer import CLUSTER_HEADER
from strongroom.cluster.manager.recovery.quorum_recovery import inspect_loss
from strongroom.cluster.manager.storage.engine_start import (
    StartedEngine,
    look_for_successor,
    require_not_superseded,
)
from strongroom.cluster.pki.ca import issue_engine_certificate, new_engine_authority
from strongroom.cluster.protocol.addresses import Address
from strongroom.cluster.protocol.errors import NoQuorum, PermissionDenied, Unavailable
from tests.harness.fakes.clock import ManualClock
from tests.harness.fakes.entropy import SeededEntropy
from tests.harness.network.ports import find_free_ports

OLD, NEW = "a1", "b2"


class WithoutQuorum:
    """A fake storage engine that has lost its quorum."""

    async def barrier(self) -> None:
        """Raise NoQuorum, as a consistent read does when most etcd members are down."""
        raise NoQuorum

    async def status(self) -> None:
        """Raise NoQuorum instead of reporting the storage engine's status."""
        raise NoQuorum


@dataclass
class Peers:
    """Fake etcd members on loopback addresses, which respond to every request with their cluster id
    and the list of members.
    """

    directory: Path
    seed: int
    addresses: list[str]
    names: dict[str, str] = field(default_factory=dict)
    """Address -> the cluster id that its member reports."""
    requests_to_drop: int = 0
    """How many of the next requests get no response."""
    _servers: AsyncExitStack = field(default_factory=AsyncExitStack)

    def __post_init__(self) -> None:
        authority = new_engine_authority(ManualClock(), SeededEntropy(self.seed))
        certificate, key = issue_engine_certificate(authority, "m", ["127.0.0.1"])
        self.identity, self.authority = self.directory / "peer.pem", self.directory / "ca.pem"
        self.identity.write_bytes(certificate + key)
        self.authority.write_bytes(authority.certificate.public_bytes(Encoding.PEM))

    async def listen(self, address: str, name: str) -> None:
        """Start a fake etcd member at `address`, which reports `name` as its cluster id."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(self.identity)
        self.names[address] = name

        async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            await reader.readuntil(b"\r\n\r\n")
            if self.requests_to_drop:
                self.requests_to_drop -= 1
            else:
                writer.write(self._build_response(address))
            writer.close()

        host, _, port = address.rpartition(":")
        server = await asyncio.start_server(respond, host, int(port), ssl=context)
        self._servers.callback(server.close)

    def _build_response(self, address: str) -> bytes:
        members = ",".join(f'{{"peerURLs":["https://{peer}"]}}' for peer in self.addresses)
        body = f"[{members}]".encode()
        name = self.names[address]
        head = f"HTTP/1.1 200 OK\r\n{CLUSTER_HEADER}: {name}\r\nContent-Length: {len(body)}\r\n\r\n"
        return head.encode() + body

    def build_engine(self) -> StartedEngine:
        """Return a storage engine that has no quorum, and treats the first of these fake etcd
        members as its own. No etcd process is started.
        """
        settings = MemberSettings(
            name="m1",
            program=Path("/nonexistent"),
            data_dir=self.directory,
            run_dir=self.directory,
            peer_listen=self.addresses[0],
            peer_advertise=self.addresses[0],
            cluster_token="t",  # part of etcd's cluster id
            peer_pem=self.identity,
            peer_ca_pem=self.authority,
        )
        return StartedEngine(WithoutQuorum(), member=EtcdMember(settings))  # type: ignore[arg-type]  # a port

    def config(self) -> Config:
        """Return the configuration of a manager that owns the first of these fake etcd members."""
        peer = Address.parse(self.addresses[0], 0)
        return Config("m1", "127.0.0.1", self.directory, self.directory, peer, peer, peer)

    async def close(self) -> None:
        """Stop all listeners."""
        await self._servers.aclose()


@asynccontextmanager
async def _run_peers(directory: Path, seed: int, count: int) -> AsyncIterator[Peers]:
    peers = Peers(directory, seed, [f"127.0.0.1:{port}" for port in find_free_ports(count)])
    try:
        yield peers
    finally:
        await peers.close()


@pytest.fixture
async def five(tmp_path: Path, seed: int) -> AsyncIterator[Peers]:
    """Yield a fake etcd cluster of five members, of which only the first accepts connections."""
    async with _run_peers(tmp_path, seed, 5) as peers:
        await peers.listen(peers.addresses[0], OLD)
        yield peers


@pytest.mark.threat("T-52")
@pytest.mark.control(
    "T-52", without="cluster/manager/storage/engine_start.py::require_not_superseded"
)
async def test_recovery_is_refused_if_another_manager_already_recovered(
    five: Peers, monkeypatch: pytest.MonkeyPatch
) -> None:
    """If two managers each recovered the quorum, two separate clusters would continue from the same
    data.
    """
    await five.listen(five.addresses[1], NEW)
    with pytest.raises(PermissionDenied, match="recovered without this manager"):
        await inspect_loss(five.config(), five.build_engine())

    async def no_check(_started: StartedEngine) -> None:
        return

    monkeypatch.setattr(
        "strongroom.cluster.manager.storage.engine_start.require_not_superseded", no_check
    )
    loss = await inspect_loss(five.config(), five.build_engine())
    assert five.addresses[1] not in loss.unreachable


async def test_quorum_recovery_is_allowed_if_two_of_five_managers_survive(
    five: Peers,
):
    """The other survivor is still in the same etcd cluster, so it has not run a recovery itself."""
    await five.listen(five.addresses[1], OLD)
    loss = await inspect_loss(five.config(), five.build_engine())
    assert loss.own == five.addresses[0]
    assert loss.voters == tuple(five.addresses)
    assert loss.unreachable == tuple(five.addresses[2:])


async def test_check_for_a_missed_quorum_recovery_retries_until_the_local_etcd_responds(
    five: Peers,
):
    """A manager compares its own etcd's cluster id with that of its peers, to detect that the
    cluster was recovered without it. If it skipped this check when its etcd was slow to respond, it
    could serve outdated data.
    """
    await five.listen(five.addresses[1], NEW)
    five.requests_to_drop = 2
    with pytest.raises(PermissionDenied):
        await require_not_superseded(five.build_engine())
    five.names[five.addresses[1]] = OLD
    await require_not_superseded(five.build_engine())


async def test_manager_does_not_serve_while_local_etcd_is_unreachable(five: Peers) -> None:
    """Without its own etcd, a manager cannot check whether the cluster was recovered without it, so
    its data may be outdated. It may keep waiting for a quorum, but must not start serving.
    """
    await five.close()
    await look_for_successor(five.build_engine())
    with pytest.raises(Unavailable, match=five.addresses[0]):
        await require_not_superseded(five.build_engine(), 0.3)
