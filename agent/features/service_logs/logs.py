"""Responds to managers' log requests with lines from the log keepers on this node.

Only for services that are mounted here and keep a log. The keepers have redacted each line when it
arrived. Lines are redacted again here with the current files, because a program may have printed a
value before it was in a file. Source: docs/how-to/troubleshoot.md#logs.
"""

import asyncio
import os
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec
import structlog

from strongroom.agent import linux
from strongroom.agent.feature_interfaces import SendLogs
from strongroom.agent.mounts.table import MountTable
from strongroom.agent.programs.log_keeper import Line, Redactor, redacted
from strongroom.agent.workload.call import Refused, TruncatedResponse, ask
from strongroom.cluster.host.system import Clock
from strongroom.cluster.protocol.ids import is_id
from strongroom.cluster.protocol.undecodable import UNDECODABLE
from strongroom.cluster.protocol.wire import LOG_BYTES, LOG_LINES, LogChunk, LogLine, LogRequest

log = structlog.get_logger(__name__)

MAX_CONCURRENT: Final = 4
"""Concurrent requests per service; further ones are refused, so that services do not wait for each
other."""
READERS: Final = 40
"""Threads for concurrent requests: as many as five managers send. Each thread waits for keepers, so
with fewer threads services would wait for each other."""
KEEPERS: Final = 8
"""How many of a service's log keepers are queried, newest first."""
KEEPER_S: Final = 1.0
"""The time limit for one keeper."""
READ_S: Final = 4.0
"""The time limit for all keepers of one request. A manager waits one second longer; stopping the
agent takes no longer than this."""


class ServiceLogs:
    """Handles the log requests for one node, each in its own task."""

    def __init__(
        self,
        run_dir: Path,
        table: MountTable,
        clock: Clock,
        group: asyncio.TaskGroup,
        send: SendLogs,
    ) -> None:
        self._directory = run_dir / "logs"
        self._table = table
        self._clock = clock
        self._group = group
        self._send = send
        self._tasks: set[asyncio.Task[None]] = set()
        self._reading: Counter[str] = Counter()
        """The number of requests in progress, by service id."""
        self._readers = ThreadPoolExecutor(READERS, "logs")

    def handle_request(self, connection_id: int, request: LogRequest) -> None:
        """Start a task that responds to a request on the same connection."""
        task = self._group.create_task(self._respond(connection_id, request))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    def cancel(self) -> None:
        """Cancel all requests in progress."""
        for task in list(self._tasks):
            task.cancel()
        self._readers.shutdown(wait=False)

    async def _respond(self, connection_id: int, request: LogRequest) -> None:
        service = self._table.mounted.get(request.service_id)
        if service is None or not service.logs or not is_id(service.service_id):
            chunk = LogChunk(request.number, (), 0.0, "service_not_found")
        elif self._reading[service.service_id] >= MAX_CONCURRENT:
            chunk = LogChunk(request.number, (), 0.0, "too_many_requests")
        else:
            chunk = await self._fetch_chunk(service.service_id, request)
        await self._send(connection_id, chunk)

    async def _fetch_chunk(self, service_id: str, request: LogRequest) -> LogChunk:
        directory = self._directory / service_id
        path = self._table.path_of(service_id)
        try:
            # A descriptor, not a path: another service may get the path before all keepers respond.
            files = os.open(path, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
        except OSError:
            return LogChunk(request.number, (), request.after_s or 0.0, "unavailable")
        self._reading[service_id] += 1
        try:
            # In a thread, because the client of a keeper's socket blocks.
            return await asyncio.get_running_loop().run_in_executor(
                self._readers, _read, directory, files, request, self._clock
            )
        finally:
            self._reading[service_id] -= 1
            # Removes entries with a count of 0, so none remains for a removed service.
            self._reading += Counter()


def _read(directory: Path, files: int, request: LogRequest, clock: Clock) -> LogChunk:
    """Return the response to a request, and close `files`."""
    with linux.closing(files):
        return _collect_lines(directory, Path(f"/proc/self/fd/{files}"), request, clock)


def _collect_lines(directory: Path, mount: Path, request: LogRequest, clock: Clock) -> LogChunk:
    """Return the lines that the keepers have now; later ones are left for the next request."""
    until_s = clock.boottime_s()
    end_s = clock.monotonic_s() + READ_S
    found: list[Line] = []
    after_s = request.after_s if request.after_s is not None else -1.0
    for path in _list_sockets(directory):
        left_s = end_s - clock.monotonic_s()
        lines = (
            _fetch_from_keeper(path, after_s, request, min(left_s, KEEPER_S))
            if left_s > 0
            else None
        )
        if lines is None and request.after_s is not None:
            # Without this keeper's lines the cursor must not advance: a client that follows the log
            # would never get them. It repeats the request.
            return LogChunk(request.number, (), after_s, "unavailable")
        found += [line for line in lines or () if line.at_s <= until_s]
    lines = sorted(found, key=lambda line: line.at_s)
    limit = min(max(request.tail, 0), LOG_LINES)
    last = request.after_s is None
    lines = lines[len(lines) - limit if last and len(lines) > limit else 0 :]
    selected, cut_at_s = _limit_lines(lines, limit, last=last)
    patterns = Redactor(mount).patterns()
    shown = tuple(
        LogLine(
            line.time_s,
            line.stream,
            redacted(line.text.encode("utf-8", "replace"), patterns).decode("utf-8", "replace"),
        )
        for line in selected
    )
    return LogChunk(request.number, shown, until_s if cut_at_s is None else cut_at_s)


def _limit_lines(lines: list[Line], limit: int, *, last: bool) -> tuple[list[Line], float | None]:
    """Return the lines that fit into a chunk, and the next cursor if later lines were cut."""
    selected: list[Line] = []
    size = 0
    for line in reversed(lines) if last else lines:
        size += len(line.text)
        if selected and (size > LOG_BYTES or len(selected) >= limit):
            return (selected[::-1], None) if last else (selected, selected[-1].at_s)
        selected.append(line)
    return selected[::-1] if last else selected, None


def _list_sockets(directory: Path) -> list[Path]:
    """Return the sockets of the newest keepers."""
    with suppress(OSError):
        found = [path for path in directory.iterdir() if path.suffix == ".sock"]
        found.sort(key=lambda path: path.stat().st_mtime, reverse=True)
        return found[:KEEPERS]
    return []


def _fetch_from_keeper(
    path: Path, after_s: float, request: LogRequest, timeout_s: float
) -> list[Line] | None:
    """Return a keeper's lines, or None after an incomplete response, which is worth a retry."""
    fields: dict[str, object] = {"op": "logs", "after": after_s, "last": request.after_s is None}
    try:
        return _decode_lines(ask(path, fields, timeout_s))
    except ConnectionRefusedError:
        # The keeper was killed, and its socket will never respond again.
        with suppress(OSError):
            path.unlink()
    except FileNotFoundError:
        pass  # the keeper has ended, and its lines are gone
    except (OSError, TruncatedResponse) as error:
        log.info("logs.keeper_silent", reason=type(error).__name__)
        return None
    except (ValueError, Refused, *UNDECODABLE) as error:
        log.info("logs.keeper_not_understood", reason=type(error).__name__)
    return []


def _decode_lines(body: bytes) -> list[Line]:
    return msgspec.json.decode(body, type=list[Line])
