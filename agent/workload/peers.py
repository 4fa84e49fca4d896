"""Identifies the process at the other end of a unix socket.

A program that asks the agent for a secret has no credentials. So the agent asks the kernel which
process has connected. The client cannot forge this information.

That process could exit and leave the connection to a child. To notice this, the agent obtains a
*pidfd*, a file descriptor for the process. The connection is refused once the process has exited.
Source: unix(7), pidfd_open(2).
"""

import os
import select
import socket
import struct
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Final

from strongroom.agent.host import linux
from strongroom.cluster.protocol.errors import PermissionDenied, TooManyRequests

_CREDENTIALS: Final = struct.Struct("3i")


@dataclass(frozen=True, slots=True)
class Peer:
    """The client process of a unix socket connection.

    `pidfd` becomes readable when the process exits. Before Linux 6.5, `pidfd` is None.
    """

    uid: int
    gid: int
    pid: int
    pidfd: int | None

    def require_running(self) -> None:
        """Raise PermissionDenied if the process that opened the connection has exited."""
        if self.pidfd is not None:
            poller = select.poll()
            poller.register(self.pidfd, select.POLLIN)
            if poller.poll(0):
                raise PermissionDenied


@contextmanager
def attested(connection: socket.socket, allowed: frozenset[int] | None) -> Iterator[Peer]:
    """Ask the kernel which process opened `connection`, and yield that process as a `Peer`.

    `allowed` holds the uids that may connect; None allows all. Raises PermissionDenied if the uid
    is not allowed or the process has exited. Raises TooManyRequests if the agent has too many open
    files.

    The process is tracked by a pidfd (SO_PEERPIDFD), because its pid could be reused.
    """
    raw = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
    pid, uid, gid = _CREDENTIALS.unpack(raw)
    if allowed is not None and uid not in allowed:
        raise PermissionDenied
    try:
        peer = Peer(uid, gid, pid, linux.peer_pidfd(connection))
    except ProcessLookupError:
        raise PermissionDenied from None
    except OSError:  # the agent has no free descriptor
        raise TooManyRequests from None
    try:
        peer.require_running()
        yield peer
    finally:
        if peer.pidfd is not None:
            os.close(peer.pidfd)
