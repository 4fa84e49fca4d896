"""`SkippingLoop`: an event loop whose time stands still during work, and jumps over idle time.

Sockets are real, on loopback, where the kernel delivers during the call that sends. Threads are
real too, because blocking clients call servers of this loop. The loop goes on only when each of
them has finished or waits for a socket. Child processes are not waited for.
"""

import asyncio
import concurrent.futures
import itertools
import platform
import selectors
import socket
import threading
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from time import monotonic
from typing import Any

from strongroom.cluster.host.system import Clock
from tests.harness.simulation.network import Network

TIMEOUT_S = 60.0
"""How long the loop waits for a worker thread, in real seconds."""
BEHIND_S = 3_600.0
"""How far in the past simulated time starts: OpenSSL refuses certificates from the real future."""
_POLL_CALLS = {"x86_64": {"7", "271"}, "aarch64": {"73"}}
_CURRENT = threading.local()


def park_thread(is_ready: Callable[[], bool]) -> None:
    """Block a worker thread until the loop sees `is_ready()`, so the two never run concurrently."""
    _CURRENT.job.park(is_ready)


class _Job:
    """A function call that runs in a worker thread."""

    def __init__(self, threads: concurrent.futures.Executor, call: Callable[[], Any]) -> None:
        self._thread_id = 0
        self._parked: tuple[Callable[[], bool], threading.Event] | None = None
        self.result: asyncio.Future[Any] = asyncio.Future()
        self.work = threads.submit(self._run, call)

    def _run(self, call: Callable[[], Any]) -> Any:
        self._thread_id = threading.get_native_id()
        _CURRENT.job = self
        return call()

    def park(self, is_ready: Callable[[], bool]) -> None:
        resumed = threading.Event()
        self._parked = is_ready, resumed
        if not resumed.wait(10 * TIMEOUT_S):
            raise TimeoutError("the loop has ended")

    def wait_until_idle(self) -> bool:
        """Block until the call has ended (True) or waits for a socket (False)."""
        end_s = monotonic() + TIMEOUT_S
        while not self.work.done():
            if self._parked:
                is_ready, resumed = self._parked
                if not is_ready():
                    return False
                self._parked = None
                resumed.set()
            elif self._waits_for_socket():
                return False
            assert monotonic() < end_s, "a thread neither ends nor waits for a socket"
            concurrent.futures.wait([self.work], 0.0005)
        return True

    def _waits_for_socket(self) -> bool:
        if not self._thread_id:
            return False
        call = Path(f"/proc/self/task/{self._thread_id}/syscall").read_text().split()[0]
        return call in _POLL_CALLS[platform.machine()]

    def report(self) -> None:
        if self.result.cancelled():
            return
        if (error := self.work.exception()) is not None:
            self.result.set_exception(error)
        else:
            self.result.set_result(self.work.result())


class _Selector(selectors.DefaultSelector):
    def __init__(self) -> None:
        super().__init__()
        self.now_s = 0.0
        self._numbers = itertools.count()
        self._order: dict[int, int] = {}
        self.jobs: list[_Job] = []
        self.network = Network()
        self.outside: dict[socket.socket, Callable[[], None]] = {}
        """Connections to other processes, each with the call that waits for its responses."""
        self.before_skip: list[Callable[[], None]] = []

    def register(self, fileobj, events, data=None):
        key = super().register(fileobj, events, data)
        self._order[key.fd] = next(self._numbers)
        return key

    def select(self, timeout=None):
        if self.outside:
            self.outside = {end: call for end, call in self.outside.items() if end.fileno() >= 0}
            for catch_up in {*self.outside.values()}:
                catch_up()
        ended = [job for job in self.jobs if job.wait_until_idle()]
        for job in ended:
            self.jobs.remove(job)
            job.report()
        ready = [event for event in super().select(0) if self.network.delivers_to(event[0].fd)]
        if not (ready or ended):
            if timeout is None:
                return super().select(0.01)
            for call in self.before_skip if timeout else ():
                call()
            self.now_s += timeout
        return sorted(ready, key=lambda event: self._order[event[0].fd])


class _NumberedTask(asyncio.Task[Any]):
    """A task that hashes by creation order, so that task groups cancel in a reproducible order."""

    def __init__(self, number: int, *args: Any, **options: Any) -> None:
        self._number = number
        super().__init__(*args, **options)

    def __hash__(self) -> int:
        return self._number


class SkippingLoop(asyncio.SelectorEventLoop):
    """An event loop on simulated time, which jumps to the next timer whenever it is idle."""

    def __init__(self) -> None:
        self._skipping = _Selector()
        super().__init__(self._skipping)
        self.network = self._skipping.network
        self._servers: dict[str, Callable[[], None]] = {}
        self.before_skip = self._skipping.before_skip
        """Callbacks that run before each jump of the simulated time."""
        self._threads = concurrent.futures.ThreadPoolExecutor(32)
        numbers = itertools.count()
        self.set_task_factory(
            lambda loop, work, **options: _NumberedTask(next(numbers), work, loop=loop, **options)
        )

    def time(self) -> float:
        return self._skipping.now_s

    def run_in_executor(self, executor, func, *args):
        job = _Job(executor or self._threads, partial(func, *args))
        job.wait_until_idle()
        self._skipping.jobs.append(job)
        return job.result

    def wait_for_server(self, path: str, catch_up: Callable[[], None]) -> None:
        """Register an external server's unix socket, so that no time passes while it works.

        `catch_up` must block until the server has responded to all requests.
        """
        self._servers[path] = catch_up

    async def sock_connect(self, sock, address):
        if sock.family != socket.AF_UNIX:
            with self.network.track_connection(sock, *address[:2]):
                await super().sock_connect(sock, address)
            return
        await super().sock_connect(sock, address)
        if address in self._servers:
            self._skipping.outside[sock] = self._servers[address]

    async def connect_accepted_socket(self, protocol_factory, sock, **options):
        # Else the kernel holds a small write back for 40 real ms, while simulated seconds pass.
        if sock.family != socket.AF_UNIX:
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            self.network.note_accepted(sock)
        return await super().connect_accepted_socket(protocol_factory, sock, **options)

    def close(self) -> None:
        super().close()
        self._threads.shutdown()


class LoopClock(Clock):
    """A clock whose wall, monotonic and boot times follow the event loop's simulated time."""

    def __init__(self, start_s: float | None = None) -> None:
        self._loop = asyncio.get_running_loop()
        self._start_s = start_s or int(time.time()) - BEHIND_S

    def move_calendar(self, seconds: float) -> None:
        """Shift the wall clock, without moving monotonic clocks or timers."""
        self._start_s += seconds

    def now_s(self) -> float:
        return self._start_s + self._loop.time()

    def monotonic_s(self) -> float:
        return 1_000.0 + self._loop.time()

    def boottime_s(self) -> float:
        return 5_000.0 + self._loop.time()
