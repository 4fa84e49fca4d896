"""Runs the health checks of services.

A check runs a command, sends an HTTP request to a loopback address, or tests whether the service's
process exists. The module `health` schedules the checks and interprets the results. Each check
runs in its own asyncio task with a timeout, so that it cannot delay the agent. Command output and
HTTP bodies are discarded, and only the status is reported.

With `--mounts given`, the agent has no access to the service's container, so only HTTP checks work.
Source: docs/how-to/services.md#health-checks, RFC 9112 (implemented by h11).
"""

import asyncio
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

import h11
import structlog

from strongroom.agent.host.processes import find_running
from strongroom.agent.programs.commands.service_command import ServiceCommands
from strongroom.agent.programs.confinement.service_ids import WITHHELD
from strongroom.agent.programs.monitoring.health import Basis, Finding, HealthWatch
from strongroom.cluster.host.system import Clock
from strongroom.cluster.host.tracebacks import describe_failure
from strongroom.cluster.protocol.addresses import LoopbackUrl, parse_loopback_url
from strongroom.cluster.protocol.errors import InvalidRequest, TooManyRequests
from strongroom.cluster.protocol.notices import NOT_ASKED
from strongroom.cluster.protocol.wire import HealthReport, ServiceAssignment

log = structlog.get_logger(__name__)


HEAD_LIMIT = 16 * 1024
"""The maximum size in bytes of the status line and headers of an HTTP response."""
ALL_HEADS_LIMIT = 64 * 1024
"""The maximum bytes read while waiting for the final HTTP status, including any 1xx responses."""
_READ_SIZE = 8 * 1024


async def fetch_status(url: LoopbackUrl) -> int | None:
    """Send a GET request to `url`; return the status code, or None for a non-HTTP response.

    There is no DNS lookup, redirects are not followed, and the body is not read. Raises OSError if
    the connection fails. The caller must apply a timeout.
    """
    reader, writer = await _connect(url)
    try:
        http = h11.Connection(h11.CLIENT, max_incomplete_event_size=HEAD_LIMIT)
        headers = [("host", url.authority), ("user-agent", "strongroom-agent")]
        headers += [("accept", "*/*"), ("connection", "close")]
        request = h11.Request(method="GET", target=url.target, headers=headers)
        writer.write((http.send(request) or b"") + (http.send(h11.EndOfMessage()) or b""))
        await writer.drain()
        return await _read_status(reader, http)
    finally:
        writer.transport.abort()


async def _connect(url: LoopbackUrl) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    *others, last = url.addresses
    for address in others:
        with suppress(OSError):
            return await asyncio.open_connection(address, url.port, limit=HEAD_LIMIT)
    return await asyncio.open_connection(last, url.port, limit=HEAD_LIMIT)


async def _read_status(reader: asyncio.StreamReader, http: h11.Connection) -> int | None:
    received = 0
    try:
        while True:
            event = http.next_event()
            if isinstance(event, h11.Response):
                return event.status_code
            if event is h11.NEED_DATA:
                data = await reader.read(_READ_SIZE)
                received += len(data)
                http.receive_data(data)
            elif not isinstance(event, h11.InformationalResponse):
                return None
            if received > ALL_HEADS_LIMIT:
                return None
    except h11.RemoteProtocolError:
        return None


LONGEST_S: Final = 300.0
_SHORTEST_S: Final = 0.1
_GOOD: Final = range(200, 400)


class HealthChecks:
    """Runs the health checks of the services on this node."""

    def __init__(
        self,
        commands: ServiceCommands | None,
        path_of: Callable[[str], Path],
        clock: Clock,
        group: asyncio.TaskGroup,
        *,
        finds_programs: bool = True,
        note_proof: Callable[[str], None] = lambda _service_id: None,
    ) -> None:
        """Set up the health checks.

        - `commands` runs commands with a service's rights. It is None if the agent cannot do that
          (`--mounts given`).
        - `path_of` maps a service id to the directory of its files. It raises KeyError if the
          service is not mounted.
        - `finds_programs` says whether the agent can tell which process belongs to which service.
        - `note_proof` gets a service's id whenever its URL or command check passes.
        """
        self._note_proof = note_proof
        self._finds_programs = finds_programs
        self._commands = commands
        self._path_of = path_of
        self._clock = clock
        self._group = group
        self._watch = HealthWatch()
        self._tasks: dict[str, asyncio.Task[Finding | None]] = {}
        self._programs: dict[str, Path | None] = {}
        """The process that each service's latest health check found, keyed by service id.

        A value is the process's /proc directory, or None if the service's program was not running.
        """

    def follow(self, services: Iterable[ServiceAssignment]) -> None:
        """Set the services whose health is checked.

        A running check is cancelled if its service was changed or removed.
        """
        services = tuple(services)
        for service_id in self._programs.keys() - {service.service_id for service in services}:
            del self._programs[service_id]
        for service_id in self._watch.follow(services, self._clock.boottime_s()):
            self._tasks[service_id].cancel()

    def begin_due(self) -> None:
        """Start each health check that is due, as a background task."""
        for basis in self._watch.start_due(self._clock.boottime_s()):
            task = self._group.create_task(self._check(basis))
            self._tasks[basis.service_id] = task
            task.add_done_callback(partial(self._record_result, basis))

    def reports(self, connection_id: int) -> tuple[HealthReport, ...]:
        """Return the health reports not yet sent to the manager on `connection_id`."""
        return self._watch.reports(connection_id)

    def cancel(self) -> None:
        """Cancel all running and scheduled health checks."""
        self.follow(())

    def _record_result(self, basis: Basis, task: asyncio.Task[Finding | None]) -> None:
        """Record the result of a health check's `task`, even if the task was cancelled early."""
        del self._tasks[basis.service_id]
        if not task.cancelled() and (error := task.exception()):
            log.error("health.check_crashed", service=basis.name, trace=describe_failure(error))
        finding = None if task.cancelled() or task.exception() else task.result()
        if finding is not None and not finding.healthy:
            log.info("health.failed", service=basis.name, detail=finding.detail)
        elif finding is not None and basis.check.kind in {"exec", "http"}:
            self._note_proof(basis.service_id)
        self._watch.finish(basis, finding, self._clock.boottime_s())

    async def _check(self, basis: Basis) -> Finding | None:
        timeout_s = min(max(basis.check.timeout_s, _SHORTEST_S), LONGEST_S)
        try:
            if basis.check.kind == "exec" and self._commands is not None:
                return await self._run(self._commands, basis, timeout_s)
            async with asyncio.timeout(timeout_s):
                return await self._check_without_command(basis)
        except TimeoutError:
            return Finding(healthy=False, detail=f"timed out after {timeout_s:g} s")
        except OSError:
            return Finding(healthy=False, detail="the check could not be started")

    async def _run(
        self, commands: ServiceCommands, basis: Basis, timeout_s: float
    ) -> Finding | None:
        """Run the health check command in `basis`, and return the result.

        Returns None if the command was stopped to make room for other commands. That does not count
        as a failed check.
        """
        # The time limit starts with its turn: waiting for slow checks of other services is no
        # failure.
        try:
            code = await commands.run(
                basis.service_id, basis.name, basis.check.command, timeout_s, is_check=True
            )
        except TooManyRequests:
            return None
        return Finding(code == 0, f"exit status {code}" if code else "")

    async def _check_without_command(self, basis: Basis) -> Finding:
        if basis.check.kind == WITHHELD:
            return Finding(healthy=True, detail=f"{NOT_ASKED}{basis.check.url}", is_skipped=True)
        if basis.check.kind == "http":
            return await _check_url(basis.check.url)
        if basis.check.kind not in {"exec", "process"}:
            return Finding(
                healthy=False, detail="this agent does not know this kind of check; upgrade it"
            )
        if self._commands is None:
            return Finding(
                healthy=False,
                detail="this node has given volumes: only url checks work, no command or process",
            )
        if not self._finds_programs:
            detail = "process checks need isolated services; run `strongroom dev` as root"
            return Finding(healthy=False, detail=detail)
        device = self._path_of(basis.service_id).stat().st_dev
        last_found = self._programs.get(basis.service_id)
        # In a thread, because it may read the status of every process.
        found = await asyncio.to_thread(find_running, device, basis.uid, last_found)
        self._programs[basis.service_id] = found
        return Finding(found is not None, "" if found else "not running")


async def _check_url(url: str) -> Finding:
    try:
        status = await fetch_status(parse_loopback_url(url))
    except InvalidRequest:
        return Finding(healthy=False, detail="the url is not on loopback")
    except OSError:
        return Finding(healthy=False, detail="no connection")
    if status is None:
        return Finding(healthy=False, detail="no http answer")
    return Finding(status in _GOOD, "" if status in _GOOD else f"http status {status}")
