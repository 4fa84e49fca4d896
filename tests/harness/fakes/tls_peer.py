"""A fake manager over real mutual TLS, with one port for sessions and another for joining."""

import asyncio
import contextlib
import hashlib
import ssl
from base64 import b64decode, b64encode
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from datetime import timedelta

import msgspec
from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec
from websockets.asyncio.server import Server, ServerConnection, serve
from websockets.exceptions import ConnectionClosed

from strongroom.agent.membership.identity import AgentIdentity
from strongroom.cluster.host.system import Clock
from strongroom.cluster.pki import csr
from strongroom.cluster.pki.ca import issue_leaf
from strongroom.cluster.pki.tls import server_context
from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.identity import Kind, SpiffeId
from tests.harness.components.authority import ClusterAuthority, Credential
from tests.harness.fakes.scripted_peer import ScriptedPeer


class TlsPeer(ScriptedPeer):
    """A fake manager with its own certificate authority. `serve_peer` makes it listen."""

    def __init__(
        self, *services: wire.ServiceAssignment, authority: ClusterAuthority | None = None
    ) -> None:
        super().__init__(*services)
        self.authority = authority or ClusterAuthority()
        self.issues_at: Clock = self.authority.clock
        self.sessions: dict[int, ServerConnection] = {}
        self.peers: list[str] = []
        """Fingerprint of each client certificate that opened a session."""
        self.sent: list[wire.FromManager] = []
        self.renewals = 0
        self.joins: list[dict[str, str]] = []
        self.has_removed = False
        """Whether to respond with "evicted" to a node that returns with an expired certificate."""
        self.port = 0
        self.join_port = 0
        self._count = 0

    @property
    def address(self) -> str:
        return f"127.0.0.1:{self.port}"

    @property
    def join_address(self) -> str:
        return f"127.0.0.1:{self.join_port}"

    async def push(self, *services: wire.ServiceAssignment) -> None:
        """Assign the given services to the node, and send the change to every connected agent."""
        self.assign(*services)
        for connection_id, connection in list(self.sessions.items()):
            # An agent that renewed its certificate ends the old session, and asks in the new one.
            with contextlib.suppress(ConnectionClosed):
                for message in self.changes(connection_id):
                    await connection.send(wire.encode(message))

    async def broadcast(self, message: wire.FromManager) -> None:
        """Send a message to every connected agent."""
        for connection in list(self.sessions.values()):
            await connection.send(wire.encode(message))

    async def cut(self) -> None:
        """Abort every session's connection without a closing handshake."""
        for connection in list(self.sessions.values()):
            connection.transport.abort()

    def issue(self, request: bytes) -> tuple[bytes, ...]:
        """Sign a node's CSR, and return the certificate chain."""
        leaf = issue_leaf(
            self.authority.control,
            csr.check_csr(request),
            SpiffeId(self.authority.trust_domain, Kind.NODE, "node1"),
            timedelta(hours=1),
            self.issues_at,
            self.authority.entropy,
        )
        return tuple(
            _encode_der(certificate) for certificate in (leaf, self.authority.control.certificate)
        )

    async def session(self, connection: ServerConnection) -> None:
        """Respond to an agent's messages until its WebSocket closes."""
        self._count += 1
        connection_id = self._count
        peer = connection.transport.get_extra_info("ssl_object").getpeercert(binary_form=True)
        self.peers.append(hashlib.sha256(peer).hexdigest())
        self.sessions[connection_id] = connection
        try:
            async for frame in connection:
                assert isinstance(frame, bytes)
                for reply in self.receive(connection_id, wire.decode_from_agent(frame)):
                    self.sent.append(reply)
                    await connection.send(wire.encode(reply))
        except ConnectionClosed:
            pass
        finally:
            del self.sessions[connection_id]

    def _certificate(self, request: bytes) -> wire.Certificate:
        self.renewals += 1
        bundle = self.authority.bundle()
        return wire.Certificate(self.issue(request), bundle.roots, bundle.control, bundle.workload)

    async def handle_http(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Serve one request of the join listener."""
        head = (await reader.readuntil(b"\r\n\r\n")).decode()
        method, path, _ = head.split("\r\n")[0].split(" ")
        length = next(
            (
                int(x.split(":")[1])
                for x in head.lower().split("\r\n")
                if x.startswith("content-length")
            ),
            0,
        )
        body = await reader.readexactly(length)
        is_refused = path == "/v1/session" or (path == "/v1/return" and self.has_removed)
        refusal = msgspec.json.encode({"code": "evicted", "message": "removed"})
        content = refusal if is_refused else self._http(method, path, body)
        status = b"403 Forbidden" if is_refused else b"200 OK"
        writer.write(b"HTTP/1.1 " + status + b"\r\nconnection: close\r\n")
        writer.write(f"content-length: {len(content)}\r\n\r\n".encode() + content)
        await writer.drain()
        writer.close()

    def _http(self, method: str, path: str, body: bytes) -> bytes:
        if (method, path) == ("GET", "/v1/ca"):
            return msgspec.json.encode(msgspec.to_builtins(self.authority.bundle()))
        fields = msgspec.json.decode(body, type=dict[str, str])
        self.joins.append(fields)
        request = b64decode(fields["csr"])
        if path == "/v1/return":
            old = x509.load_der_x509_certificate(b64decode(fields["certificate"]))
            old_key = old.public_key()
            assert isinstance(old_key, ec.EllipticCurvePublicKey)
            csr.verify_return_request(old_key, request, b64decode(fields["signature"]))
        reply = {
            "node_id": "node1",
            "trust_domain": self.authority.trust_domain,
            "certificate_chain": [b64encode(der).decode() for der in self.issue(request)],
            "bundle": msgspec.to_builtins(self.authority.bundle()),
            "managers": [self.address],
            "join_addresses": [self.join_address],
        }
        return msgspec.json.encode(reply)

    def identity(self) -> AgentIdentity:
        """Return the identity that a node would have after joining this fake manager."""
        key = csr.new_key()
        return AgentIdentity(
            name="node-one",
            id=SpiffeId(self.authority.trust_domain, Kind.NODE, "node1"),
            key=key,
            chain=self.issue(csr.make_csr(key)),
            bundle=self.authority.bundle(),
            managers=(self.address,),
            join_addresses=(self.join_address,),
        )


@asynccontextmanager
async def serve_peer(
    manager: TlsPeer, credential: Credential | None = None
) -> AsyncIterator[TlsPeer]:
    """Serve a fake manager on loopback, with `credential` or else a valid manager's certificate."""
    shown = credential or manager.authority.issue(Kind.MANAGER, "m1")
    sessions = await _serve_sessions(manager, shown)
    context = server_context(shown.chain_pem, shown.key_pem, None)
    joins = await asyncio.start_server(manager.handle_http, "127.0.0.1", 0, ssl=context)
    manager.port = sessions.sockets[0].getsockname()[1]
    manager.join_port = joins.sockets[0].getsockname()[1]
    try:
        yield manager
    finally:
        sessions.close()
        joins.close()
        await sessions.wait_closed()


async def _serve_sessions(manager: TlsPeer, shown: Credential) -> Server:
    context: ssl.SSLContext = server_context(
        shown.chain_pem, shown.key_pem, manager.authority.control_der
    )
    return await serve(manager.session, "127.0.0.1", 0, ssl=context, compression=None)


def _encode_der(certificate: x509.Certificate) -> bytes:
    return certificate.public_bytes(serialization.Encoding.DER)
