"""Runs blocking code, such as the CLI, on the simulated time of a `SkippingLoop`.

The code runs in the event loop's thread, while the loop is paused. Whenever the code would sleep or
wait for a TLS socket, the loop runs instead. So the order of events is deterministic, and timeouts
are simulated too. Only the standard library is patched. The loop's worker threads take turns with
it.
"""

import asyncio
import contextlib
import math
import select
import socket
import ssl
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from select import poll as real_poll
from typing import Any
from unittest import mock

from tests.harness.simulation.skipping_loop import LoopClock, SkippingLoop, park_thread


class _Poll:
    def __init__(self, real: Any, wait: Callable[..., bool]) -> None:
        self._real, self._wait = real, wait
        self._fds: dict[int, list[int]] = {select.POLLIN: [], select.POLLOUT: []}

    def register(self, fd: int, event: int) -> None:
        self._real.register(fd, event)
        self._fds[event].append(fd)

    def poll(self, timeout_ms: float) -> list[tuple[int, int]]:
        self._wait(*self._fds.values(), timeout_ms / 1000)
        return self._real.poll(0)


class SimulatedWaits:
    def __init__(self, loop: SkippingLoop, clock: LoopClock) -> None:
        self._loop, self._clock = loop, clock
        self._thread = threading.get_ident()
        self._is_suspended = False

    @contextlib.contextmanager
    def installed(self) -> Iterator[None]:
        replacements = (
            (time, "sleep", lambda _real, seconds: self._wait((), (), seconds)),
            (time, "monotonic", lambda _real: self._clock.monotonic_s()),
            (select, "select", self._select),
            (select, "poll", lambda real: _Poll(real(), self._wait)),
            (ssl.SSLSocket, "do_handshake", self._use_socket),
            (ssl.SSLSocket, "read", self._use_socket),
            (ssl.SSLSocket, "send", self._use_socket),
        )
        with contextlib.ExitStack() as stack:
            stack.enter_context(mock.patch("time.time", self._clock.now_s))
            for owner, name, simulated in replacements:
                either = self._choose(getattr(owner, name), simulated)
                stack.enter_context(mock.patch.object(owner, name, either))
            yield

    def on_plain_sockets(self) -> contextlib.AbstractContextManager[object]:
        """Also use simulated time for reads from sockets without TLS, such as the admin socket."""
        receive = self._choose(socket.socket.recv, self._use_socket)
        return mock.patch.object(socket.socket, "recv", receive)

    @contextlib.contextmanager
    def suspended(self) -> Iterator[None]:
        """Use real time during the block, which is needed to wait for another process."""
        self._is_suspended = True
        try:
            yield
        finally:
            self._is_suspended = False

    def _choose(self, real: Callable[..., Any], simulated: Callable[..., Any]) -> Any:
        def call(*args: Any) -> Any:
            if self._is_suspended:
                return real(*args)
            return simulated(real, *args)

        return call

    def _select(self, real, readers, writers, others, timeout_s=None):
        self._wait(readers, writers, timeout_s)
        return real(readers, writers, others, 0)

    def _use_socket(self, real: Callable[..., Any], connection: socket.socket, *args: Any) -> Any:
        timeout_s = connection.gettimeout()
        if timeout_s == 0:
            return real(connection, *args)
        connection.settimeout(0)
        try:
            while True:
                try:
                    return real(connection, *args)
                except ssl.SSLWantReadError, BlockingIOError:
                    is_ready = self._wait([connection], (), timeout_s)
                except ssl.SSLWantWriteError:
                    is_ready = self._wait((), [connection], timeout_s)
                if not is_ready:
                    raise TimeoutError("timed out")
        finally:
            connection.settimeout(timeout_s)

    def _wait_in_thread(
        self, readers: Sequence[Any], writers: Sequence[Any], timeout_s: float | None
    ) -> bool:
        sockets = real_poll()
        for connection in readers:
            sockets.register(connection, select.POLLIN)
        for connection in writers:
            sockets.register(connection, select.POLLOUT)
        end_s = self._loop.time() + (math.inf if timeout_s is None else timeout_s)
        park_thread(lambda: bool(sockets.poll(0)) or self._loop.time() >= end_s)
        return self._loop.time() < end_s

    def _wait(
        self, readers: Sequence[Any], writers: Sequence[Any], timeout_s: float | None
    ) -> bool:
        """Run the loop until a socket is ready (True) or the time is over."""
        if threading.get_ident() != self._thread:
            return self._wait_in_thread(readers, writers, timeout_s)
        loop = self._loop
        ended: asyncio.Future[bool] = loop.create_future()

        def end(is_ready: bool) -> None:
            if not ended.done():
                ended.set_result(is_ready)

        with contextlib.ExitStack() as stack:
            for connection in readers:
                loop.add_reader(connection, end, True)
                stack.callback(loop.remove_reader, connection)
            for connection in writers:
                loop.add_writer(connection, end, True)
                stack.callback(loop.remove_writer, connection)
            if timeout_s is not None:
                # A shorter wait could be lost in the rounding of the clock.
                stack.callback(loop.call_later(max(timeout_s, 1e-6), end, False).cancel)
            return loop.run_until_complete(ended)
