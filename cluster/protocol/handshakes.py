"""Runs TLS handshakes with several servers at the same time, in one thread.

A paused server still accepts TCP connections, so only a completed handshake shows that a server is
running. A slow handshake continues while the next server is tried, and the first connection to
complete its handshake is used. No request has been sent by then, so the other connections can
safely be closed. Source: RFC 8305 section 5.
"""

import errno
import os
import select
import socket
import ssl
import time
from collections.abc import Generator
from contextlib import ExitStack

from strongroom.cluster.protocol.addresses import API_PORT, Address, family_of
from strongroom.cluster.protocol.errors import InvalidRequest

_Wait = tuple[int, int]
"""A file descriptor, and the poll(2) event to wait for on that descriptor."""


class _Attempt:
    def __init__(self, endpoint: str, context: ssl.SSLContext, limit_s: float) -> None:
        self.endpoint = endpoint
        self.limit_s = self.left_s = limit_s
        self.steps = _shake_hands(Address.parse(endpoint, API_PORT), context)
        self.wait = next(self.steps)

    def advance(self, *, is_ready: bool) -> ssl.SSLSocket | None:
        """Continue the TLS handshake; return the connection if it is complete, else None.

        `is_ready` says whether poll(2) reported the socket as ready. Raises OSError on a failure or
        timeout.
        """
        try:
            if is_ready:
                self.wait = next(self.steps)
            if self.left_s <= 0:
                self.wait = self.steps.throw(TimeoutError())
                self.left_s = self.limit_s  # for the next address of a host name
        except StopIteration as done:
            connection: ssl.SSLSocket = done.value
            return connection
        return None


class Handshakes:
    """A set of concurrent, non-blocking TLS handshakes with different servers."""

    def __init__(self) -> None:
        self.failures: dict[str, OSError] = {}
        """The error of each failed handshake, by endpoint."""
        self._attempts: list[_Attempt] = []

    def start(self, endpoint: str, context: ssl.SSLContext, limit_s: float) -> None:
        """Start a TLS handshake with `endpoint`, with a timeout of `limit_s` seconds.

        This call blocks only for the DNS lookup.
        """
        self._attempts.append(_Attempt(endpoint, context, limit_s))

    def wait(self, timeout_s: float, for_endpoint: str = "") -> tuple[ssl.SSLSocket, str] | None:
        """Wait until any TLS handshake completes, and return its connection and endpoint.

        Returns None after `timeout_s`, or when all handshakes have failed. If `for_endpoint` is
        given, the wait also ends with None as soon as the handshake with that endpoint fails.
        """
        while self._attempts and timeout_s > 0 and for_endpoint not in self.failures:
            ready, waited_s = self._poll(timeout_s)
            timeout_s -= waited_s
            for attempt in tuple(self._attempts):
                attempt.left_s -= waited_s
                try:
                    connection = attempt.advance(is_ready=attempt.wait[0] in ready)
                except OSError as error:
                    self.failures[attempt.endpoint] = error
                    self._attempts.remove(attempt)
                    continue
                if connection is not None:
                    connection.settimeout(attempt.limit_s)
                    return connection, attempt.endpoint
        return None

    def close(self) -> None:
        """End the unfinished handshakes."""
        for attempt in self._attempts:
            attempt.steps.close()

    def _poll(self, timeout_s: float) -> tuple[set[int], float]:
        """Poll the handshakes' sockets; return the ready descriptors and the seconds waited."""
        poll = select.poll()
        for attempt in self._attempts:
            poll.register(*attempt.wait)
            timeout_s = min(timeout_s, attempt.left_s)
        started_s = time.monotonic()  # noqa: TID251  # the clock of socket timeouts, not a caller's
        ready = {descriptor for descriptor, _ in poll.poll(timeout_s * 1000)}
        return ready, time.monotonic() - started_s if ready else timeout_s  # noqa: TID251  # the same


def _shake_hands(
    address: Address, context: ssl.SSLContext
) -> Generator[_Wait, None, ssl.SSLSocket]:
    # An IP address is never sent as the server's name, only compared with its certificate.
    name = address.host if family_of(address.host) is None or context.check_hostname else None
    with ExitStack() as on_failure:
        plain = yield from _connect(address)
        # Not `enter_context`: in Python 3.15 it imports `inspect`, which slows every command.
        on_failure.callback(plain.close)
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        secured = context.wrap_socket(plain, server_hostname=name, do_handshake_on_connect=False)
        on_failure.callback(secured.close)
        while True:
            try:
                secured.do_handshake()
            except ssl.SSLWantReadError:
                yield secured.fileno(), select.POLLIN
            except ssl.SSLWantWriteError:
                yield secured.fileno(), select.POLLOUT
            else:
                on_failure.pop_all()
                return secured


def _connect(address: Address) -> Generator[_Wait, None, socket.socket]:
    """Try each IP address of the host in turn, and return the first connected socket.

    Instead of blocking, this generator yields the file descriptor and event to poll for.
    """
    failure = OSError()
    for family, target in _resolve(address):
        try:
            with ExitStack() as on_failure:
                plain = socket.socket(family)
                on_failure.callback(plain.close)
                plain.setblocking(False)
                code = plain.connect_ex(target)
                if code in {0, errno.EINPROGRESS}:
                    yield plain.fileno(), select.POLLOUT
                    code = plain.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
                if not code:
                    on_failure.pop_all()
                    return plain
                failure = OSError(code, os.strerror(code))
        except OSError as error:
            failure = error
    raise failure


def _resolve(address: Address) -> list[tuple[socket.AddressFamily, tuple[object, ...]]]:
    # A lookup first loads the IDNA codec, which takes as long as the whole handshake.
    if (family := family_of(address.host)) is not None:
        return [(family, tuple(address))]
    try:
        found = socket.getaddrinfo(address.host, address.port, type=socket.SOCK_STREAM)
    except UnicodeError:  # a part of the name is longer than DNS allows
        raise InvalidRequest(
            f"{address.host} is not a host name; check the manager's address"
        ) from None
    return [(entry[0], entry[4]) for entry in found]
