"""Runs health checks and on-change commands, with a timeout and a concurrency limit.

Each command runs as it would under `strongroom-agent exec`, with the service's permissions and
mounts. It can signal the service's running program. Its output is discarded, because that could
contain a secret value.

Services are identified by id, because a name can pass to another service. Source:
docs/how-to/services.md#health-checks.
"""

import asyncio
import signal
from collections.abc import AsyncIterator, Coroutine, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from pathlib import Path
from typing import Final

from strongroom.agent.host import linux
from strongroom.agent.programs.commands.fork_server import ForkServer, Supervisor
from strongroom.cluster.host.system_calls import open_pidfd, send_pidfd_signal
from strongroom.cluster.protocol.errors import TooManyRequests

MAX_CONCURRENT: Final = 8
"""How many health checks and on-change commands may run at once.

A command that has run for `SLOT_S` no longer counts towards this limit.
"""
MAX_SLOW_CHECKS: Final = 32
"""The maximum number of concurrent health checks that have run for longer than `SLOT_S`."""
SLOT_S: Final = 1.0


class CommandScheduler:
    """Schedules health checks and on-change commands so that a slow command blocks no other.

    Commands queue for one of `MAX_CONCURRENT` slots, in order of arrival. After `SLOT_S` seconds, a
    command counts as slow. It gives up its slot, but keeps running.

    If there are more than `MAX_SLOW_CHECKS` slow health checks, the oldest is cancelled and
    repeated later. On-change commands are exempt, because nothing would repeat them. They are
    limited anyway, to one per service.
    """

    def __init__(
        self,
        max_concurrent: int = MAX_CONCURRENT,
        max_slow_checks: int = MAX_SLOW_CHECKS,
        slot_s: float = SLOT_S,
    ) -> None:
        self._slots = asyncio.Semaphore(max_concurrent)
        self._max_slow_checks = max_slow_checks
        self._slot_s = slot_s
        self._holders: set[asyncio.Timeout] = set()
        """The commands that hold one of the `MAX_CONCURRENT` slots now.

        Each command is represented by the `asyncio.Timeout` that can cancel it.
        """
        self._slow_checks: list[asyncio.Timeout] = []
        """The timeout objects of health checks running for longer than `slot_s`, oldest first."""

    @asynccontextmanager
    async def slot(self, *, is_check: bool) -> AsyncIterator[None]:
        """Wait until the concurrency limit allows another command, then run the `with` block.

        Raises TooManyRequests if a health check is cancelled because too many checks are slow.
        """
        await self._slots.acquire()
        deadline = asyncio.timeout(None)
        self._holders.add(deadline)
        loop = asyncio.get_running_loop()
        slot_end = loop.call_later(self._slot_s, self._end_slot, deadline, is_check)
        try:
            async with deadline:
                yield
        except TimeoutError:
            if deadline.expired():
                raise TooManyRequests from None
            raise
        finally:
            slot_end.cancel()
            self._release(deadline)
            if deadline in self._slow_checks:
                self._slow_checks.remove(deadline)

    def _end_slot(self, deadline: asyncio.Timeout, is_check: bool) -> None:
        self._release(deadline)
        if is_check:
            self._slow_checks.append(deadline)
        if len(self._slow_checks) > self._max_slow_checks:
            self._slow_checks.pop(0).reschedule(asyncio.get_running_loop().time())

    def _release(self, deadline: asyncio.Timeout) -> None:
        if deadline in self._holders:
            self._holders.discard(deadline)
            self._slots.release()


LONGEST_S = 300.0
_SHORTEST_S = 0.1
_KILL_TIMEOUT_S = 5.0


class ServiceCommands:
    """Runs health checks and on-change commands with a service's permissions."""

    def __init__(self, run_dir: Path) -> None:
        self._run_dir = run_dir
        self._scheduler = CommandScheduler()
        self._server = ForkServer()

    async def run(
        self,
        service_id: str,
        name: str,
        command: Sequence[str],
        timeout_s: float,
        *,
        is_check: bool = False,
    ) -> int:
        """Run `command` with a service's permissions, and return its shell-style exit code.

        Raises TimeoutError after `timeout_s`, not counting the time spent in the queue. Raises
        TooManyRequests if a health check is cancelled because too many checks are slow. When this
        method returns or raises, the command and its children have exited.
        """
        request = {
            "service_id": service_id,
            "name": name,
            "command": command,
            "run_dir": str(self._run_dir),
        }
        async with (
            self._scheduler.slot(is_check=is_check),
            AsyncExitStack() as cleanup,
            asyncio.timeout(min(max(timeout_s, _SHORTEST_S), LONGEST_S)),
        ):
            supervisor = await cleanup.enter_async_context(self._server.fork())
            cleanup.push_async_callback(lambda: _finish(_end(supervisor)))
            supervisor.start(request)
            return await supervisor.wait()

    def close(self) -> None:
        """Stop the fork server. Call it when no command runs any more."""
        self._server.close()


async def _finish(work: Coroutine[None, None, None]) -> None:
    """Complete `work` even if the caller is cancelled, and raise the cancellation afterwards."""
    task = asyncio.create_task(work)
    cancelled: asyncio.CancelledError | None = None
    while not task.done():
        try:
            await asyncio.shield(task)
        except asyncio.CancelledError as error:
            cancelled = error
    if cancelled is not None:
        raise cancelled


async def _end(supervisor: Supervisor) -> None:
    """Kill the command that `supervisor` runs, with all of the command's children.

    The supervisor is killed last, so that it can first reap its child. Otherwise the child could
    stay a zombie: orphans go to pid 1, which in a container may be the agent, and the agent does
    not reap them.
    """
    if supervisor.is_running() and _kill_children(supervisor.pid):
        await _wait(supervisor)
    supervisor.kill()
    await _wait(supervisor)


async def _wait(supervisor: Supervisor) -> None:
    with suppress(TimeoutError):
        async with asyncio.timeout(_KILL_TIMEOUT_S):
            await supervisor.wait()


def _kill_children(pid: int) -> bool:
    """Kill the children of the supervisor `pid`; return whether it had any children."""
    killed = False
    with suppress(OSError):
        for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split():
            with linux.closing(open_pidfd(int(child))) as pidfd:
                # Checked after the pidfd was opened, so a process with a reused pid is not killed.
                lines = Path(f"/proc/{child}/status").read_text().splitlines()
                if f"PPid:\t{pid}" in lines:
                    (pids,) = (line for line in lines if line.startswith("NSpid:"))
                    is_init = pids.endswith("\t1")
                    send_pidfd_signal(pidfd, signal.SIGKILL if is_init else signal.SIGTERM)
                    killed = True
    return killed
