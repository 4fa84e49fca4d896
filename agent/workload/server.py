"""A server for a unix socket, with one small request per connection.

Sets the socket's permissions, identifies the peer and limits time and number of connections, so
that a service can only exhaust its own socket. The caller supplies the operations as `answer`.
`agent.workload.call` has the message format.
"""

import asyncio
import json
import os
import re
import select
import socket
import stat
import struct
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import NoReturn

import h11
import structlog

from strongroom.agent import linux
from strongroom.agent.local_http import Request, encoded_response, read_request, server_side
from strongroom.agent.workload.call import MAX_LINE_BYTES, PROTOCOL_VERSION, short_address
from strongroom.cluster.protocol.checks import Strength
from strongroom.cluster.protocol.errors import (
    AlreadyExists,
    ClusterError,
    InvalidReference,
    MalformedMessage,
    PermissionDenied,
    TooManyRequests,
)
from strongroom.cluster.protocol.secret_bytes import SecretBytes

log = structlog.get_logger()

_CREDENTIALS = struct.Struct("3i")


@dataclass(frozen=True, slots=True)
class Peer:
    """A connected process. `strength` is weak if the kernel cannot prove that it still runs."""

    uid: int
    gid: int
    pid: int
    strength: Strength


@contextmanager
def attested(connection: socket.socket, allowed: frozenset[int] | None) -> Iterator[Peer]:
    """Yield the peer of a connected unix socket if its uid is `allowed` (None: any).

    Raises PermissionDenied for another uid, and for a process that has ended: another process could
    have inherited its end of the connection. Raises TooManyRequests if the agent has too many files
    open. The pid of SO_PEERCRED is never looked up, because it may have been reused; a pidfd from
    SO_PEERPIDFD (Linux 6.5) has no such race. Source: unix(7), pidfd_open(2).
    """
    raw = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
    pid, uid, gid = _CREDENTIALS.unpack(raw)
    if allowed is not None and uid not in allowed:
        raise PermissionDenied
    try:
        pidfd = linux.peer_pidfd(connection)
    except ProcessLookupError:
        raise PermissionDenied from None
    except OSError:  # the agent has no free descriptor
        raise TooManyRequests from None
    if pidfd is None:
        yield Peer(uid, gid, pid, Strength.WEAK)
        return
    try:
        if _has_ended(pidfd):
            raise PermissionDenied
        yield Peer(uid, gid, pid, Strength.SECURE)
    finally:
        os.close(pidfd)


def _has_ended(pidfd: int) -> bool:
    poller = select.poll()
    poller.register(pidfd, select.POLLIN)
    return bool(poller.poll(0))


REQUEST_TIMEOUT_S = 5.0
MAX_CONNECTIONS = 32
REFUSAL_TIMEOUT_S = 1.0
"""For a connection beyond MAX_CONNECTIONS."""
QUEUE_TIMEOUT_S = 0.5
"""How long such a connection waits for another one to end: programs read in parallel."""
MAX_REFUSALS = 128
"""How many of those may send their request, to be refused in its protocol. Any more are refused
unheard, in the local protocol. asyncio accepts up to 100 connections at once."""
_HTTP_START = re.compile(rb"[\w-]+ ")

Answer = Callable[[Mapping[str, object]], SecretBytes]
"""Takes a decoded request and returns the body. Raises ClusterError to refuse it."""
HttpAnswer = Callable[[str, str], tuple[int, SecretBytes]]
"""Takes an HTTP method and target, and returns a status and JSON."""


@dataclass(frozen=True, slots=True)
class Access:
    """Who may connect. `uid` and `gid` own the socket. `peers`: allowed uids; None: any."""

    uid: int
    gid: int
    mode: int
    peers: frozenset[int] | None


class LocalServer:
    """Serves one socket until closed. The caller owns it and closes it."""

    def __init__(
        self, path: Path, access: Access, answer: Answer, http: HttpAnswer | None = None
    ) -> None:
        self._path = path
        self._access = access
        self._answer = answer
        self._http = http
        self._server: asyncio.Server | None = None
        self._open: set[asyncio.Task[None]] = set()
        self._refusing: set[asyncio.Task[None]] = set()

    async def start(self) -> None:
        """Listen. Raises AlreadyExists if another process answers on the socket."""
        listening = _bind(self._path, self._access)
        self._server = await asyncio.start_unix_server(
            self._on_connection, sock=listening, limit=MAX_LINE_BYTES
        )

    async def close(self) -> None:
        """Stop listening, drop connections, and remove the socket."""
        if self._server is None:
            return
        self._server.close()
        connected = self._open | self._refusing
        for task in connected:
            task.cancel()
        if connected:
            await asyncio.wait(connected, timeout=REQUEST_TIMEOUT_S)
        self._server = None
        self._path.unlink(missing_ok=True)

    async def _on_connection(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        busy = len(self._open) >= MAX_CONNECTIONS
        connected = self._refusing if busy else self._open
        task = asyncio.current_task()
        if task is not None:
            connected.add(task)
            task.add_done_callback(connected.discard)
        writer.transport.set_write_buffer_limits(0)  # `drain` returns once everything is sent
        try:
            if busy and task is not None and len(self._refusing) <= MAX_REFUSALS:
                busy = not await self._wait_for_place(task)
            async with asyncio.timeout(REFUSAL_TIMEOUT_S if busy else REQUEST_TIMEOUT_S):
                await self._exchange(reader, writer, busy=busy)
        except (TimeoutError, OSError):
            log.info("local.connection_dropped", socket=self._path.name)
        finally:
            # `close` would wait for a peer that does not read.
            writer.transport.abort()

    async def _wait_for_place(self, task: asyncio.Task[None]) -> bool:
        """Count a connection among the open ones once there is room; return whether there was."""
        try:
            async with asyncio.timeout(QUEUE_TIMEOUT_S):
                while len(self._open) >= MAX_CONNECTIONS:
                    await asyncio.wait(self._open, return_when=asyncio.FIRST_COMPLETED)
        except TimeoutError:
            return False
        self._refusing.discard(task)
        self._open.add(task)
        task.add_done_callback(self._open.discard)
        return True

    async def _exchange(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, *, busy: bool
    ) -> None:
        try:
            if busy and len(self._refusing) > MAX_REFUSALS:
                raise TooManyRequests
            line = await _read_line(reader)
            if self._http is not None and _HTTP_START.match(line):
                answer = _refuse if busy else self._http
                await self._exchange_http(answer, line, reader, writer)
                return
            request = _decode(line)
            with _attested_peer(writer, self._access) as peer:
                body = _refuse() if busy else self._answer(request)
        except ClusterError as error:
            log.info("local.refused", socket=str(self._path), code=error.code)
            writer.write(_header(ok=False, code=error.code, message=error.message))
        else:
            log.debug("local.answered", op=request.get("op"), uid=peer.uid, strength=peer.strength)
            writer.write(_header(ok=True, size=len(body)))
            writer.write(body.reveal())
        await writer.drain()

    async def _exchange_http(
        self,
        answer: HttpAnswer,
        line: bytes,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
    ) -> None:
        http = server_side()
        try:
            request = await _read_http(reader, http, line)
            with _attested_peer(writer, self._access) as peer:
                status, content = answer(request.method, request.target)
        except ClusterError as error:
            log.info("local.refused", socket=str(self._path), code=error.code)
            status = error.status
            content = SecretBytes(json.dumps({"errors": [error.message]}).encode())
        else:
            log.debug("local.answered", op="http", uid=peer.uid, strength=peer.strength)
        writer.write(encoded_response(http, status, "application/json", content.reveal()))
        await writer.drain()


@contextmanager
def _attested_peer(writer: asyncio.StreamWriter, access: Access) -> Iterator[Peer]:
    # A duplicate, because the transport's socket lacks methods with some event loops.
    fd = os.dup(writer.get_extra_info("socket").fileno())
    with socket.socket(fileno=fd) as connection, attested(connection, access.peers) as peer:
        yield peer


def _refuse(*_request: object) -> NoReturn:
    raise TooManyRequests


async def _read_line(reader: asyncio.StreamReader) -> bytes:
    """Return the first line, or the start of one that is too long or has no end."""
    try:
        return await reader.readuntil(b"\n")
    except asyncio.IncompleteReadError as error:
        return error.partial
    except asyncio.LimitOverrunError:
        return await reader.read(MAX_LINE_BYTES)


async def _read_http(reader: asyncio.StreamReader, http: h11.Connection, line: bytes) -> Request:
    try:
        return await read_request(reader, http, line)
    except h11.ProtocolError:
        raise MalformedMessage("the request is not valid HTTP") from None


def _decode(line: bytes) -> Mapping[str, object]:
    try:
        request = json.loads(line) if line.endswith(b"\n") else None
    except (ValueError, RecursionError):
        raise MalformedMessage from None
    if not isinstance(request, dict) or request.get("v") != PROTOCOL_VERSION:
        raise MalformedMessage(f"this agent speaks version {PROTOCOL_VERSION} of the protocol")
    return request


def _header(**fields: object) -> bytes:
    return json.dumps({"v": PROTOCOL_VERSION, **fields}).encode() + b"\n"


def _bind(path: Path, access: Access) -> socket.socket:
    _remove_stale(path)
    listening = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        with short_address(path) as address:
            listening.bind(address)
        # No client can connect before `listen`, so the permissions are complete in time.
        _give(path, access)
        path.chmod(access.mode)
        listening.listen(MAX_CONNECTIONS)
    except BaseException:
        listening.close()
        raise
    return listening


def _give(path: Path, access: Access) -> None:
    found = path.stat()
    if (found.st_uid, found.st_gid) == (access.uid, access.gid):
        return
    try:
        os.chown(path, access.uid, access.gid)
    except PermissionError:
        # The agent has no capabilities: a setgid directory has already set the group.
        if found.st_gid != access.gid:
            raise InvalidReference(
                f"cannot give {path} to group {access.gid}; make its directory setgid to it"
            ) from None


def _remove_stale(path: Path) -> None:
    try:
        found = path.lstat()
    except FileNotFoundError:
        return
    if not stat.S_ISSOCK(found.st_mode):
        raise AlreadyExists(f"{path} exists and is not a socket; remove it")
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe, short_address(path) as address:
        try:
            probe.connect(address)
        except (ConnectionRefusedError, FileNotFoundError):
            path.unlink(missing_ok=True)
            return
        except PermissionError:
            raise PermissionDenied(f"{path} belongs to another user") from None
    raise AlreadyExists(f"another agent answers on {path}; stop it first")
