"""Helpers for security tests on a running cluster: certificates, raw connections and raw records.

`Insider` holds the unlock key, and so can decrypt everything. Tests use it for controls, and to
create credentials that no attacker has, such as an expired certificate from the real CA.
"""

import asyncio
import base64
import contextlib
import json
import socket
import ssl
from collections.abc import Awaitable, Callable, Iterable, Mapping
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path
from typing import Any, Final, cast

from cryptography.hazmat.primitives.serialization import Encoding
from websockets.exceptions import ConnectionClosed, WebSocketException
from websockets.sync.client import connect

from strongroom.cluster.engine.etcd import EtcdEngine
from strongroom.cluster.host.system import Clock, Entropy
from strongroom.cluster.pki.ca import Authority, issue_leaf
from strongroom.cluster.pki.csr import key_to_pem, make_csr, new_key
from strongroom.cluster.pki.node_envelope import NodeKeys, staged
from strongroom.cluster.pki.tls import client_context, load_chain
from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.api.enrolment import FORMAT_HEADER
from strongroom.cluster.protocol.https_client import request
from strongroom.cluster.protocol.identity import Kind as IdentityKind
from strongroom.cluster.protocol.identity import SpiffeId
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.protocol.store_format import NEWEST_FORMAT
from strongroom.cluster.seal.envelope import open_record
from strongroom.cluster.seal.keyring import Keyring
from strongroom.cluster.seal.unlock import SealFileContents, UnlockKey, open_seal_file
from strongroom.cluster.store.key_epochs import load_wrapped_keyring
from strongroom.cluster.store.records import codec as records
from strongroom.cluster.store.records.cluster import AuthorityRecord
from strongroom.cluster.store.records.kinds import Kind, Record
from strongroom.cluster.store.records.members import NodeRecord, OperatorRecord
from tests.harness.clusters.running import (
    TRUST_DOMAIN,
    ApiResponse,
    Credential,
    ManagerProcess,
    RunningCluster,
    parse_credential,
    parse_node_id,
)
from tests.harness.documentation.api_schema import validate_in_tests
from tests.harness.fakes.agent_messages import build_agent_hello, respond_as_agent

TIMEOUT_S: Final = 30.0
_LIST_MEMBERS: Final = b"GET /members HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n"


def call_join_listener(
    cluster: RunningCluster,
    manager: ManagerProcess,
    method: str,
    path: str,
    body: bytes | Mapping[str, Any] = b"",
) -> ApiResponse:
    """Send a request to a manager's join listener, without a client certificate."""
    content = body if isinstance(body, bytes) else json.dumps(body).encode()
    reply = request(
        [manager.join], method, path, body=content,
        context=build_anonymous_credential(cluster).context(),
        headers={FORMAT_HEADER: str(NEWEST_FORMAT)}, timeout_s=TIMEOUT_S,
    )  # fmt: skip
    validate_in_tests(method, path, reply.status, reply.body)
    return ApiResponse(reply.status, json.loads(reply.body), reply.headers)


class AnonymousCredential(Credential):
    """A credential that trusts the cluster's CAs but has no client certificate."""

    def context(self) -> ssl.SSLContext:
        """Return a TLS client context without a client certificate."""
        return client_context(self.control)


def build_anonymous_credential(cluster: RunningCluster) -> AnonymousCredential:
    """Return a credential with only the cluster's public CA certificates."""
    assert cluster.operator is not None
    return AnonymousCredential(b"", b"", cluster.operator.control)


def join_node(cluster: RunningCluster, name: str) -> tuple[Credential, str]:
    """Join a node that runs no agent; return its credential and id."""
    token = cluster.ok("POST", "/v1/tokens", {"role": "worker"})["token"]
    key = new_key()
    body = {"token": token, "csr": base64.b64encode(make_csr(key)).decode(), "name": name}
    response = call_join_listener(cluster, cluster.managers[0], "POST", "/v1/join", body)
    assert response.status == 200, response.body
    return parse_credential(response.body, key_to_pem(key)), str(response.body["node_id"])


def enrol_operator(cluster: RunningCluster, name: str, role: str, **labels: str) -> Credential:
    """Add an operator and enrol with the one-time token."""
    draft = {"name": name, "role": role, "labels": labels}
    token = cluster.ok("POST", "/v1/operators", draft)["token"]
    key = new_key()
    body = {"token": token, "csr": base64.b64encode(make_csr(key)).decode()}
    response = call_join_listener(cluster, cluster.managers[0], "POST", "/v1/enrol", body)
    assert response.status == 200, response.body
    return parse_credential(response.body, key_to_pem(key))


# --- the insider ---------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Insider:
    """Decrypts an etcd cluster's records and CA keys directly, using the unlock key."""

    contents: SealFileContents
    keyring: Keyring
    manager: ManagerProcess

    @classmethod
    def from_cluster(
        cls, cluster: RunningCluster, manager: ManagerProcess | None = None
    ) -> Insider:
        """Decrypt the seal file and keyring of `manager`, or the first, with the unlock key."""
        manager = manager or cluster.managers[0]
        key = UnlockKey.parse(SecretBytes(cluster.unlock_key.encode()))
        contents, _ = open_seal_file(manager.base / "data" / "seal", key)

        async def unwrap(engine: EtcdEngine) -> Keyring:
            wrapped = await load_wrapped_keyring(engine)
            assert wrapped is not None
            return Keyring.unwrap(contents.root_key, wrapped)

        return cls(contents, asyncio.run(_run_on_engine(manager, unwrap)), manager)

    def read_records[R: Record](self, kind: Kind, shape: type[R]) -> list[R]:
        """Read and decrypt all stored records of one kind."""

        async def read(engine: EtcdEngine) -> list[R]:
            page = await engine.list_page(self.keyring.kind_prefix(kind.value))
            assert not page.more
            opened = [
                open_record(self.keyring, kind=kind.value, engine_key=entry.key, sealed=entry.value)
                for entry in page.entries
            ]
            return [cast("R", records.decode(kind, entry.plaintext)) for entry in opened]

        return asyncio.run(_run_on_engine(self.manager, read))

    def count_entries(self) -> int:
        """Return the number of keys in etcd, including audit records."""

        async def count(engine: EtcdEngine) -> int:
            page, total = await engine.list_page(b""), 0
            while True:
                total += len(page.entries)
                if not page.more:
                    return total
                page = await engine.list_page(b"", after=page.entries[-1].key)

        return asyncio.run(_run_on_engine(self.manager, count))

    def authority(self, role: str) -> Authority:
        """Return the cluster's "root", "control" or "workload" CA, with its private key."""
        found = next(
            a for a in self.read_records(Kind.AUTHORITY, AuthorityRecord) if a.role == role
        )
        return Authority.from_der(found.certificate, found.private_key)

    def issue(
        self,
        kind: IdentityKind,
        subject: str,
        *,
        serial: int | None = None,
        clock: Clock | None = None,
    ) -> Credential:
        """Issue a certificate from the cluster's real CA, optionally with a given serial number."""
        role = "workload" if kind is IdentityKind.SERVICE else "control"
        authority, key = self.authority(role), new_key()
        entropy = Entropy() if serial is None else _FixedSerial(serial)
        leaf = issue_leaf(
            authority, key.public_key(), SpiffeId(TRUST_DOMAIN, kind, subject),
            timedelta(hours=1), clock or Clock(), entropy,
        )  # fmt: skip
        chain = b"".join(cert.public_bytes(Encoding.PEM) for cert in (leaf, authority.certificate))
        return Credential(chain, key_to_pem(key), (self.authority("control").to_der()[0],))

    def read_serial(self, kind: Kind, record_id: str) -> int:
        """Return the serial number of a node's or operator's current certificate."""
        shape: type[NodeRecord | OperatorRecord] = (
            NodeRecord if kind is Kind.NODE else OperatorRecord
        )
        record = next(
            candidate for candidate in self.read_records(kind, shape) if candidate.id == record_id
        )
        return int(record.serials[0], 16)

    def manager_credential(self) -> Credential:
        """Return the manager's own certificate."""
        return Credential(
            self.contents.tls_certificate_chain,
            self.contents.tls_key.reveal(),
            (self.authority("control").to_der()[0],),
        )


class _FixedSerial(Entropy):
    """A fake entropy source that makes a new certificate get a given serial number."""

    def __init__(self, serial: int) -> None:
        self._serial = serial

    def token(self, size: int) -> bytes:
        """Return, in place of random bytes, the bytes that produce the chosen serial number."""
        return (self._serial & ~(1 << 144)).to_bytes(size)


async def _run_on_engine[T](
    manager: ManagerProcess, work: Callable[[EtcdEngine], Awaitable[T]]
) -> T:
    socket_path = manager.base / "run" / "engine" / f"{manager.name}.sock:0"
    engine = await EtcdEngine.connect(socket_path, Clock(), Entropy())
    try:
        return await work(engine)
    finally:
        await engine.close()


# --- raw connections -----------------------------------------------------------------------------


def connect_tls(address: str, context: ssl.SSLContext, source: str = "127.0.0.1") -> ssl.SSLSocket:
    """Open a TLS connection to host:port from the loopback address `source`."""
    host, _, port = address.rpartition(":")
    plain = socket.create_connection((host, int(port)), TIMEOUT_S, source_address=(source, 0))
    return context.wrap_socket(plain, server_hostname=host)


def send_and_read_all(connection: ssl.SSLSocket | socket.socket, sent: bytes) -> bytes:
    """Send bytes, and return everything received until the peer closes the connection."""
    received = b""
    try:
        connection.sendall(sent)
        while chunk := connection.recv(65_536):
            received += chunk
    except ConnectionError, ssl.SSLError:
        pass
    return received


def request_peer_port(cluster: RunningCluster, credential: Credential | None) -> bytes:
    """Return the response of etcd's peer port, or b"" if the handshake or request fails.

    Like an attacker, the client does not verify the server.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    if credential is not None:
        load_chain(context, credential.chain_pem, credential.key_pem)
    address = ("127.0.0.1", cluster.managers[0].peer_port)
    try:
        with (
            socket.create_connection(address, timeout=30) as plain,
            context.wrap_socket(plain, server_hostname="127.0.0.1") as connection,
        ):
            return send_and_read_all(connection, _LIST_MEMBERS)
    except ssl.SSLError, ConnectionError:
        return b""


_KEYS: Final = NodeKeys.generate("nobody")


class RawSession:
    """A WebSocket session with a manager, on which a test can send arbitrary messages as a node."""

    def __init__(self, manager: ManagerProcess, credential: Credential) -> None:
        """Open the WebSocket. Raises ConnectionError where the manager ends the connection."""
        self.keys = NodeKeys.generate(parse_node_id(credential))
        self.welcome: wire.Welcome | None = None
        self._open = contextlib.ExitStack()
        try:
            opening = connect(
                f"wss://{manager.api}/v1/session",
                ssl=credential.context(),
                server_hostname="127.0.0.1",
                compression=None,
                max_size=wire.MAX_MESSAGE_BYTES,
                open_timeout=TIMEOUT_S,
                proxy=None,
            )
            self._socket = self._open.enter_context(opening)
        except WebSocketException as error:
            raise ConnectionError from error

    def send(self, message: wire.FromAgent | bytes | str) -> None:
        """Send a message, raw bytes or a text frame."""
        framed = message if isinstance(message, bytes | str) else wire.encode(message)
        with contextlib.suppress(ConnectionClosed):  # `receive` tells what the manager said
            self._socket.send(framed)

    def receive(self, timeout_s: float = TIMEOUT_S) -> wire.FromManager | None:
        """Return the next message; None when the session has ended.

        A request that the manager needs a response to gets one, and is skipped.
        """
        try:
            frame = self._socket.recv(timeout=timeout_s)
        except ConnectionClosed, OSError:
            return None
        assert isinstance(frame, bytes)
        message = wire.decode_from_manager(frame)
        if (response := respond_as_agent(message)) is None:
            return message
        self.send(response)
        return self.receive(timeout_s)

    def receive_until_closed(self) -> list[wire.FromManager]:
        """Return every message until the manager ends the session."""
        messages: list[wire.FromManager] = []
        while (message := self.receive()) is not None:
            messages.append(message)
        return messages

    def hello(self, **changed: object) -> wire.Welcome:
        """Send `Hello` with the `changed` fields, and return the manager's `Welcome`."""
        self.send(build_hello(**{"envelope_keys": self.keys.public_keys(), **changed}))
        welcome = self.receive()
        assert isinstance(welcome, wire.Welcome), welcome
        self.welcome = welcome
        return welcome

    def decrypt_values(self, messages: Iterable[wire.FromManager]) -> dict[str, bytes]:
        """Decrypt the secret values in this session's messages; return them by secret id."""
        assert self.welcome is not None
        found = [message for message in messages if isinstance(message, wire.Values)]
        with self.keys.opening() as open_value:
            return {
                key.secret_id: open_value(value).reveal()
                for message in found
                for key, value in staged(
                    message, self.welcome.suite, self.welcome.session_id
                ).items()
            }

    def close(self) -> None:
        with contextlib.suppress(WebSocketException):  # the manager may have ended it
            self._open.close()


def build_hello(**changed: object) -> wire.Hello:
    """Return an agent's `Hello` message, with `changed` overriding the default fields."""
    return build_agent_hello(**{"envelope_keys": _KEYS.public_keys(), **changed})


def count_open_files(pid: int) -> int:
    """Return how many descriptors a process has open."""
    return len(list(Path(f"/proc/{pid}/fd").iterdir()))
