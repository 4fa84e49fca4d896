"""Connects this manager's etcd to members that are no longer at their recorded addresses.

Changing a member's recorded address needs a majority. If most members have moved, they cannot reach
each other to form that majority. So etcd is started with this relay as its HTTPS proxy. When etcd
connects to a member's recorded address, the relay forwards the connection to the member's current
address. etcd's member list, Raft log and votes are not modified.

etcd expects a certificate for the old host. So the relay presents such a certificate itself, and
opens a second TLS connection to the member. Both ends must show a certificate from etcd's CA,
because any local user can reach the relay's port. Source: ADR 0033, RFC 9110 section 9.3.6.
"""

import asyncio
import hashlib
import ssl
from collections.abc import Callable, Mapping, Sequence
from contextlib import closing, suppress
from typing import Final, NamedTuple

import structlog

from strongroom.cluster.engine.etcd_data import load_stored_cluster
from strongroom.cluster.engine.etcd_member import MemberSettings
from strongroom.cluster.engine.etcd_peer import fetch_view
from strongroom.cluster.protocol.addresses import Address
from strongroom.cluster.protocol.errors import ClusterError, Unavailable

log = structlog.get_logger(__name__)

CONNECT_S: Final = 2.0
RETRY_S: Final = 0.5
"""The delay before the relay closes a connection that it could not forward.

Without this delay, etcd would reconnect in a tight loop.
"""
MEMBERS_POLL_S: Final = 1.0
_MEMBER_DOMAIN: Final = ".member.invalid"
_READ_BYTES: Final = 65_536


def member_host(name: str) -> str:
    """Derive an artificial host name from an etcd member's `name`.

    The member's certificate contains this host name, so the member can be recognised at any
    address.
    """
    return hashlib.sha256(name.encode()).hexdigest()[:32] + _MEMBER_DOMAIN


class _Peer(NamedTuple):
    reader: asyncio.StreamReader
    writer: asyncio.StreamWriter


class PeerRelay:
    """A loopback proxy through which the local etcd reaches members whose address has changed."""

    def __init__(
        self,
        settings: MemberSettings,
        addresses: Sequence[str],
        build_server_context: Callable[[str], ssl.SSLContext],
    ) -> None:
        """Create a relay. `addresses` lists where the other etcd members are now (host:port).

        The function `build_server_context` takes a host name. It returns the TLS context with which
        the relay poses as that host. The context must require a client certificate from etcd's CA.
        """
        self._settings = settings
        self._addresses = addresses
        self._build_server_context = build_server_context
        self._authority = settings.peer_ca_pem.read_bytes()
        self._client = ssl.create_default_context(cadata=self._authority.decode("ascii"))
        self._client.check_hostname = False  # `_connect` checks the member's name
        self._client.load_cert_chain(settings.peer_pem)
        self._names: Mapping[str, str] = {}
        """Maps each address in etcd's member list to the name of that member."""
        self._found_at: dict[str, str] = {}
        """The address at which each etcd member last responded, by member name."""
        self._connections: dict[asyncio.Task[None], str] = {}
        """Maps the asyncio task of each open connection to the address that etcd asked for.

        The address is "" until etcd has sent its CONNECT request.
        """

    async def start(self) -> dict[str, str]:
        """Listen, and return the environment variables that make etcd use the relay."""
        stored = await asyncio.to_thread(load_stored_cluster, self._settings.data_dir)
        self._names = {address: name for name, address in stored.peers.items()}
        direct = [address for address in self._addresses if await self._needs_no_relay(address)]
        self._server = await asyncio.start_server(self._accept, "127.0.0.1", 0)
        self._following = asyncio.create_task(self._follow_members(), name="relay-members")
        port = self._server.sockets[0].getsockname()[1]
        return {"HTTPS_PROXY": f"http://127.0.0.1:{port}", "NO_PROXY": ",".join(direct)}

    async def stop(self) -> None:
        """Stop listening, and close all connections."""
        self._server.close()
        tasks = (self._following, *self._connections)
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)

    async def _needs_no_relay(self, address: str) -> bool:
        """Return whether etcd may connect to `address` directly, without the relay.

        `address` is a member's new address. It might also be the recorded address of a different
        member that has moved away. Only then must connections to it go through the relay.
        """
        if address not in self._names:
            return True
        peer = await self._connect(address, self._names[address])
        if peer is not None:
            peer.writer.close()
        return peer is not None

    async def _follow_members(self) -> None:
        """Poll etcd's member list, and close the relayed connections that are no longer needed.

        A connection is closed once its member is removed, or once etcd has recorded the member's
        new address.
        """
        own, identity = self._settings.own_peer_address, self._settings.peer_pem
        while True:
            await asyncio.sleep(MEMBERS_POLL_S)
            with suppress(Unavailable):
                view = await asyncio.to_thread(fetch_view, own, identity, self._authority)
                before, self._names = self._names, view.names
                for task, address in self._connections.items():
                    if before.get(address) != self._names.get(address):
                        task.cancel()

    def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        async def serve() -> None:
            with suppress(OSError, EOFError, asyncio.LimitOverrunError, ClusterError):
                self._connections[task] = recorded = await self._read_request(reader)
                await self._forward(_Peer(reader, writer), recorded)

        task = asyncio.create_task(serve(), name="relay")
        self._connections[task] = ""
        task.add_done_callback(self._connections.pop)
        task.add_done_callback(lambda _task: writer.close())

    async def _read_request(self, reader: asyncio.StreamReader) -> str:
        """Read etcd's HTTP CONNECT request, and return the requested address.

        Raises Unavailable unless this is the recorded address of a member.
        """
        async with asyncio.timeout(CONNECT_S):
            request = await reader.readuntil(b"\r\n\r\n")
        for address in self._names:
            if request.startswith(f"CONNECT {address} ".encode()):
                return address
        raise Unavailable

    async def _forward(self, own: _Peer, recorded: str) -> None:
        name = self._names[recorded]
        context = self._build_server_context(Address.parse(recorded, 0).host)
        own.writer.write(b"HTTP/1.1 200 OK\r\n\r\n")
        await own.writer.start_tls(context, ssl_handshake_timeout=CONNECT_S)
        other = await self._connect_to_member(name, recorded)
        if other is None:
            await asyncio.sleep(RETRY_S)
        else:
            with closing(other.writer):
                await asyncio.gather(_copy(own, other), _copy(other, own))

    async def _connect_to_member(self, name: str, recorded: str) -> _Peer | None:
        last = self._found_at.get(name)
        for address in sorted((*self._addresses, recorded), key=lambda at: at != last):
            peer = await self._connect(address, name)
            if peer is not None:
                if self._found_at.get(name) != address:
                    log.info("engine.member_found", name=name, address=address)
                self._found_at[name] = address
                return peer
        return None

    async def _connect(self, address: str, name: str) -> _Peer | None:
        """Open a TLS connection to `address`, expecting the etcd member called `name`.

        Returns None if the connection fails, or if the certificate does not identify that member.
        """
        host, port = Address.parse(address, 0)
        try:
            async with asyncio.timeout(CONNECT_S):
                reader, writer = await asyncio.open_connection(host, port, ssl=self._client)
        except OSError, UnicodeError:
            return None
        hosts = [value for _, value in writer.get_extra_info("peercert")["subjectAltName"]]
        # A new member has no name yet, and the certificates of 0.4.0 name no member.
        is_unnamed = not name or not any(value.endswith(_MEMBER_DOMAIN) for value in hosts)
        if member_host(name) in hosts or (is_unnamed and self._names.get(address) == name):
            return _Peer(reader, writer)
        writer.close()
        return None


async def _copy(source: _Peer, target: _Peer) -> None:
    with closing(target.writer), suppress(OSError):
        while (data := await source.reader.read(_READ_BYTES)) and not target.writer.is_closing():
            target.writer.write(data)
            await target.writer.drain()
