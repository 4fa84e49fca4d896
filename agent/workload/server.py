"""A server for a unix socket: sets its permissions, and shares time and memory among its clients.

One event loop does all of the agent's work, including rotations and wipes. A service that misuses
its socket must not delay that work. So each socket has these limits:

- Clients beyond MAX_CONNECTIONS wait in the kernel's queue, where they cost the agent nothing.
- At most MAX_PERSISTENT connections stay open after a response. So there is always room for new
  clients, without closing an idle connection.
- The event loop serves a socket for TURN_S seconds at a time. The socket's clients take turns
  within that time.
- New requests wait while the unsent responses fill MAX_UNSENT_BYTES.

The `handle` argument of `LocalServer` implements the operations. `agent.workload.connection`
checks each client's uid, and `agent.workload.call` has the message format.
"""

import asyncio
import math
import os
import resource
import select
import socket
import stat
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from strongroom.agent.host.bounded_log import BoundedLog
from strongroom.agent.workload.call import short_address
from strongroom.agent.workload.connection import Connection, Endpoint, HttpHandler, RequestHandler
from strongroom.cluster.protocol.errors import AlreadyExists, InvalidReference, PermissionDenied

MAX_CONNECTIONS = 96
MAX_PERSISTENT = 64
MAX_WAITING: Final = 1_024
"""The listen backlog: how many connections may wait in the kernel to be accepted."""
MAX_UNSENT_BYTES = 4 * 1024 * 1024
"""The total size of unsent responses at which a socket pauses handling new requests."""
TURN_S = 0.001
"""How long one socket is served before the event loop goes on to other work."""
_TIMEOUT_CHECK_S: Final = 0.1
_IDLE_DESCRIPTOR_SHARE: Final = 4
"""Limits idle connections to a fraction of the agent's file descriptors: 4 means a quarter."""


@dataclass(frozen=True, slots=True)
class Access:
    """The owner, group and mode of a socket file, and the users who may connect to it.

    `peers` is the set of allowed uids, or None to allow every uid.
    """

    uid: int
    gid: int
    mode: int
    peers: frozenset[int] | None


class LocalServer:
    """Serves requests on one unix socket. The code that starts the server must close it."""

    def __init__(
        self,
        path: Path,
        access: Access,
        handle: RequestHandler,
        http: HttpHandler | None = None,
        *,
        keep_alive: bool = False,
    ) -> None:
        self._path = path
        self._access = access
        log = BoundedLog(socket=str(path))
        self._endpoint = Endpoint(log, access.peers, handle, http, keep_alive)
        self._listener: _Listener | None = None

    async def start(self) -> None:
        """Listen. Raises AlreadyExists if another process listens on the socket."""
        self._listener = _Listener(_bind(self._path, self._access), self._endpoint)

    async def close(self) -> None:
        """Stop listening, drop connections, and remove the socket."""
        if self._listener is None:
            return
        self._listener.close()
        self._listener = None
        self._path.unlink(missing_ok=True)


class _Listener:
    """Accepts the connections of one socket, and serves them round-robin."""

    def __init__(self, listening: socket.socket, endpoint: Endpoint) -> None:
        self._loop = asyncio.get_running_loop()
        self._listening = listening
        self._endpoint = endpoint
        self._poller: select.epoll | None = None
        """The epoll set of the open connections, or None while idle, to save a file descriptor."""
        self._open: dict[Connection, int] = {}
        """Maps each open connection to its registered epoll events, or to 0 if unregistered."""
        self._by_descriptor: dict[int, Connection] = {}
        """Maps each file descriptor that epoll watches to the connection that it belongs to.

        A persistent connection has two entries: its socket, and a pidfd that becomes readable when
        the client process exits.
        """
        self._persistent: set[Connection] = set()
        self._postponed: dict[Connection, None] = {}
        """The connections paused because too much response data is unsent, oldest first."""
        self._unsent_bytes = 0
        self._timer: asyncio.TimerHandle | None = None
        self._is_accepting = False
        # The kernel gives out the lowest free descriptor, so its number tells how many are in use.
        limit = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
        self._highest_idle_descriptor = limit // _IDLE_DESCRIPTOR_SHARE
        self._set_accepting(accepting=True)

    def close(self) -> None:
        """Close the socket and its connections."""
        for connection in list(self._open):
            self._drop(connection)
        self._set_accepting(accepting=False)
        self._close_poller()
        if self._timer is not None:
            self._timer.cancel()
        self._listening.close()

    def _set_accepting(self, *, accepting: bool) -> None:
        if accepting and not self._is_accepting:
            self._loop.add_reader(self._listening.fileno(), self._accept)
        elif self._is_accepting and not accepting:
            self._loop.remove_reader(self._listening.fileno())
        self._is_accepting = accepting

    def _accept(self) -> None:
        self._check_timeouts_soon()
        end = self._loop.time() + TURN_S
        while len(self._open) < MAX_CONNECTIONS:
            try:
                self._open_poller()
                accepted, _ = self._listening.accept()
            except BlockingIOError:
                return
            except OSError:  # no free descriptor; the next check of timeouts tries again
                break
            connection = Connection(accepted, self._endpoint, self._loop.time)
            self._open[connection] = 0
            self._by_descriptor[connection.descriptor] = connection
            self._advance(connection)
            if self._loop.time() >= end:
                return
        self._set_accepting(accepting=False)

    def _take_turn(self, poller: select.epoll) -> None:
        end = self._loop.time() + TURN_S
        # One event at a time: epoll moves it to the end of its list of ready descriptors.
        while ready := poller.poll(0, 1):
            descriptor = ready[0][0]
            connection = self._by_descriptor[descriptor]
            if descriptor == connection.descriptor:
                self._advance(connection)
            else:
                # The peer has ended. A child that inherited the connection now opens its own.
                self._drop(connection)
            if self._loop.time() >= end:
                return

    def _advance(self, connection: Connection) -> None:
        """Let `connection` make progress on its current request.

        A new request is postponed while other connections have too much unsent data.
        """
        if self._unsent_bytes >= MAX_UNSENT_BYTES and not connection.response_bytes:
            self._watch(connection, 0)
            self._postponed[connection] = None
            return
        stays = False
        try:
            self._step(connection)
            stays = not connection.is_finished
        except OSError:
            self._endpoint.log.info("local.connection_dropped")
        finally:
            if not stays:
                self._drop(connection)
        self._resume_postponed()

    def _step(self, connection: Connection) -> None:
        may_keep = (
            len(self._persistent) < MAX_PERSISTENT
            and connection.descriptor < self._highest_idle_descriptor
        )
        self._unsent_bytes -= connection.response_bytes
        try:
            connection.advance(may_keep=may_keep)
        finally:
            self._unsent_bytes += connection.response_bytes
        if connection.is_finished:
            return
        self._watch(connection, connection.awaited_events)
        if connection.deadline != math.inf:
            self._check_timeouts_soon()
        if connection.peer is not None and connection not in self._persistent:
            self._persistent.add(connection)
            if (pidfd := connection.peer.pidfd) is not None:
                self._open_poller().register(pidfd, select.EPOLLIN)
                self._by_descriptor[pidfd] = connection

    def _resume_postponed(self) -> None:
        if self._postponed and self._unsent_bytes < MAX_UNSENT_BYTES:
            postponed, self._postponed = self._postponed, {}
            for connection in postponed:
                if not connection.is_idle:
                    connection.restart_timeout()  # the wait was not its fault
                self._watch(connection, connection.awaited_events)

    def _watch(self, connection: Connection, events: int) -> None:
        if (watched := self._open[connection]) == events:
            return
        if not events:
            self._open_poller().unregister(connection.descriptor)
        elif watched:
            self._open_poller().modify(connection.descriptor, events)
        else:
            self._open_poller().register(connection.descriptor, events)
        self._open[connection] = events

    def _drop(self, connection: Connection) -> None:
        # Closing alone leaves a descriptor in the epoll set while a forked child has a copy.
        self._watch(connection, 0)
        pidfd = None if connection.peer is None else connection.peer.pidfd
        if pidfd is not None and pidfd in self._by_descriptor:
            del self._by_descriptor[pidfd]
            self._open_poller().unregister(pidfd)
        del self._open[connection], self._by_descriptor[connection.descriptor]
        self._persistent.discard(connection)
        self._postponed.pop(connection, None)
        self._unsent_bytes -= connection.response_bytes
        connection.close()
        self._set_accepting(accepting=True)
        self._check_timeouts_soon()

    def _check_timeouts_soon(self) -> None:
        if self._timer is None:
            self._timer = self._loop.call_later(_TIMEOUT_CHECK_S, self._check_timeouts)

    def _check_timeouts(self) -> None:
        self._timer = None
        now = self._loop.time()
        for connection in [connection for connection in self._open if connection.deadline <= now]:
            if connection not in self._postponed:
                self._endpoint.log.info("local.connection_dropped")
                self._drop(connection)
        self._resume_postponed()
        self._set_accepting(accepting=len(self._open) < MAX_CONNECTIONS)
        if not self._open:
            self._close_poller()
        elif any(connection.deadline != math.inf for connection in self._open):
            self._check_timeouts_soon()

    def _open_poller(self) -> select.epoll:
        if self._poller is None:
            self._poller = select.epoll()
            self._loop.add_reader(self._poller.fileno(), self._take_turn, self._poller)
        return self._poller

    def _close_poller(self) -> None:
        if self._poller is not None:
            self._loop.remove_reader(self._poller.fileno())
            self._poller.close()
            self._poller = None


def _bind(path: Path, access: Access) -> socket.socket:
    _remove_stale(path)
    listening = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        with short_address(path) as address:
            listening.bind(address)
        # No client can connect before `listen`, so the permissions are complete in time.
        _set_owner(path, access)
        path.chmod(access.mode)
        listening.listen(MAX_WAITING)
        listening.setblocking(False)
    except BaseException:
        listening.close()
        raise
    return listening


def _set_owner(path: Path, access: Access) -> None:
    status = path.stat()
    if (status.st_uid, status.st_gid) == (access.uid, access.gid):
        return
    try:
        os.chown(path, access.uid, access.gid)
    except PermissionError:
        # The agent has no capabilities: a setgid directory has already set the group.
        if status.st_gid != access.gid:
            raise InvalidReference(
                f"cannot give {path} to group {access.gid}; make its directory setgid to it"
            ) from None


def _remove_stale(path: Path) -> None:
    """Delete the socket file at `path` if no process listens on it any more.

    Raises AlreadyExists if another agent still listens there, or if the file is not a socket.
    Raises PermissionDenied if the socket belongs to another user.
    """
    try:
        status = path.lstat()
    except FileNotFoundError:
        return
    if not stat.S_ISSOCK(status.st_mode):
        raise AlreadyExists(f"{path} exists and is not a socket; remove it")
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe, short_address(path) as address:
        try:
            probe.connect(address)
        except ConnectionRefusedError, FileNotFoundError:
            path.unlink(missing_ok=True)
            return
        except PermissionError:
            raise PermissionDenied(f"{path} belongs to another user") from None
    raise AlreadyExists(f"another agent answers on {path}; stop it first")
