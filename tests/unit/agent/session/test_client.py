"""Tests the agent's connections to managers: failover order, TLS context reuse and errors."""

import asyncio
import itertools
import socket
import sys
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from types import FrameType

from structlog.testing import capture_logs

from strongroom.agent.membership.identity import DataDirectory
from strongroom.agent.session.client import Closed, Connected, ManagerConnections, failure_of
from strongroom.cluster.host.system import Clock, Entropy
from strongroom.cluster.pki import csr
from strongroom.cluster.pki.tls import client_context
from strongroom.cluster.protocol.identity import Kind
from tests.harness.components.authority import ClusterAuthority
from tests.harness.fakes.entropy import SeededEntropy
from tests.harness.fakes.tls_peer import TlsPeer, serve_peer
from tests.harness.network.ports import find_free_ports


@contextmanager
def record_tls_contexts() -> Iterator[list[FrameType]]:
    """Yield a list that gets one entry for each TLS client context created in the block."""
    made: list[FrameType] = []

    def note(frame: FrameType, event: str, _: object) -> None:
        if event == "call" and frame.f_code is client_context.__code__:
            made.append(frame)

    before = sys.getprofile()
    sys.setprofile(note)
    try:
        yield made
    finally:
        sys.setprofile(before)


async def test_agent_tries_every_manager_each_round_in_random_order(tmp_path, monkeypatch):
    """With a fixed order, all agents of a failed manager would reconnect to the same surviving
    manager.
    """
    addresses = tuple(f"127.0.0.1:{port}" for port in find_free_ports(3))
    identity = TlsPeer().identity()
    monkeypatch.setattr("strongroom.agent.session.client.REPEAT_WARNING_S", 0.0)
    with capture_logs() as logged:
        async with asyncio.TaskGroup() as group:
            data = DataDirectory(tmp_path)
            connections = ManagerConnections(
                identity, data, addresses, Clock(), SeededEntropy(7), group, print
            )
            for _ in range(60):
                connections.open()
                assert await connections.events.get() == Closed(None)
    tried = [line["manager"] for line in logged]
    for first in range(0, 60, 3):
        assert sorted(tried[first : first + 3]) == sorted(addresses)
    after = Counter(itertools.pairwise(tried))
    assert set(after) == set(itertools.permutations(addresses, 2)), "never the same one again"
    assert min(after.values()) > 3


async def test_connections_share_tls_context_until_certificate_or_bundle_changes(tmp_path: Path):
    async with serve_peer(TlsPeer()) as manager:
        data = DataDirectory(tmp_path)
        with record_tls_contexts() as made:
            async with asyncio.TaskGroup() as group:
                first = manager.identity()
                connections = ManagerConnections(first, data, (), Clock(), Entropy(), group, print)

                async def connected() -> bool:
                    connections.open()
                    event = await connections.events.get()
                    if isinstance(event, Connected):
                        await connections.close(event.connection_id)
                        assert await connections.events.get() == Closed(event.connection_id)
                    return isinstance(event, Connected)

                for _ in range(5):
                    assert await connected()
                connections.identity = replace(first, managers=(manager.address, manager.address))
                assert await connected()
                assert len(made) == 1

                key = csr.new_key()
                renewed = replace(first, key=key, chain=manager.issue(csr.make_csr(key)))
                connections.identity = renewed
                assert await connected()
                assert await connected()
                assert len(made) == 2
                assert manager.peers[-1] == manager.peers[-2] != manager.peers[0]

                connections.identity = replace(renewed, bundle=ClusterAuthority().bundle())
                assert not await connected(), "an authority that is no longer trusted"
                assert len(made) == 3


async def try_addresses(
    manager: TlsPeer, data: Path, *addresses: str
) -> tuple[list[str], list[str]]:
    """Make an agent try three times to connect to each manager address, and assert that every
    attempt fails. Return the messages that the agent showed to the operator, and the level of each
    line that it logged.
    """
    messages: list[str] = []
    directory = DataDirectory(data)
    directory.prepare()
    with capture_logs() as logged:
        async with asyncio.TaskGroup() as group:
            identity = manager.identity()
            connections = ManagerConnections(
                identity, directory, addresses, Clock(), Entropy(), group, messages.append
            )
            for _ in range(3 * len(addresses)):
                connections.open()
                assert await connections.events.get() == Closed(None)
                assert connections.failure == f"{logged[-1]['manager']}: {logged[-1]['reason']}"
    assert {line["event"] for line in logged} == {"link.not_opened"}
    return messages, [str(line["log_level"]) for line in logged]


async def test_dns_failure_for_one_manager_does_not_hide_advice_to_unlock_another(
    tmp_path, monkeypatch
):
    def resolve_nothing(*_arguments):
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")

    monkeypatch.setattr(socket, "getaddrinfo", resolve_nothing)
    directory = DataDirectory(tmp_path)
    directory.prepare()
    with socket.socket() as locked:
        locked.bind(("127.0.0.1", 0))
        addresses = ("m1:7443", f"127.0.0.1:{locked.getsockname()[1]}")
        async with serve_peer(TlsPeer()) as manager, asyncio.TaskGroup() as group:
            connections = ManagerConnections(
                manager.identity(), directory, addresses, Clock(), Entropy(), group, print
            )
            failures = []
            for _ in range(5):
                connections.open()
                assert await connections.events.get() == Closed(None)
                failures.append(connections.failure)
    assert failures[0]
    assert all("`strongroom unlock`" in failure for failure in failures[1:])


async def refuse(_reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Respond with a plain HTTP 400, like a web server that does not speak TLS."""
    writer.write(b"HTTP/1.1 400 Bad Request\r\n\r\n")
    await writer.drain()
    writer.close()


async def test_wrong_manager_address_is_reported_once_and_the_correct_address_is_suggested(
    tmp_path: Path,
):
    authority = ClusterAuthority()
    other = ClusterAuthority()
    web = await asyncio.start_server(refuse, "127.0.0.1", 0)
    foreign = TlsPeer(authority=other)
    async with (
        web,
        serve_peer(TlsPeer(authority=authority)) as manager,
        serve_peer(foreign),
        serve_peer(TlsPeer(authority=authority), authority.issue(Kind.NODE, "n2")) as node,
    ):
        causes = {
            manager.join_address: "this port is for joining",
            f"127.0.0.1:{web.sockets[0].getsockname()[1]}": "the answer is not TLS",
            foreign.address: "this is no manager of",
            node.address: "this is no manager of",
        }
        messages, levels = await try_addresses(manager, tmp_path / "data", *causes)
        assert levels == ["error"] * 3 * len(causes)
        assert len(messages) == len(causes)
        for line in messages:
            address, _, reason = line.partition(": ")
            assert causes[address] in reason
            assert f"--manager {manager.address}" in reason


async def test_transient_connection_failure_is_logged_once_as_warning(tmp_path: Path) -> None:
    async with serve_peer(TlsPeer()) as manager:
        address = f"127.0.0.1:{find_free_ports(1)[0]}"
        assert await try_addresses(manager, tmp_path / "data", address) == ([], ["warning"])
        unknown = socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        failure = failure_of(unknown, "m1.lab:7443", manager.identity())
    assert not failure.lasts
    assert "the name is not known" in failure.reason
