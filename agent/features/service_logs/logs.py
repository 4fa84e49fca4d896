"""Responds to managers' requests for the log output of the services on this node.

The lines come from the log keepers, the processes that buffer each program's recent output. A
service must be mounted on this node and have logging enabled.

Secret values are redacted twice. The keeper redacts each line when the line arrives. But a value
can become a secret after the program has printed it. So this module redacts the lines again, with
the service's current secrets. Source: docs/how-to/troubleshoot.md#logs.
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

from strongroom.agent.feature_interfaces import SendLogs
from strongroom.agent.host import linux
from strongroom.agent.mounts.table import MountTable
from strongroom.agent.programs.log_keeper import Line, Redactor, redacted
from strongroom.agent.workload.call import Refused, TruncatedResponse, ask
from strongroom.cluster.host.system import Clock
from strongroom.cluster.protocol.ids import is_id
from strongroom.cluster.protocol.undecodable import UNDECODABLE
from strongroom.cluster.protocol.wire import LOG_BYTES, LOG_LINES, LogChunk, LogLine, LogRequest

log = structlog.get_logger(__name__)

MAX_CONCURRENT: Final = 4
"""The maximum number of concurrent log requests for one service.

Further requests are refused, so that one service cannot occupy all reader threads.
"""
READERS: Final = 40
"""The number of threads that read services' logs.

Each request blocks one thread. The number covers the peak load from five managers, so that requests
do not queue behind a slow service.
"""
KEEPERS: Final = 8
"""The maximum number of log keeper processes to query for a service. The newest are chosen."""
KEEPER_S: Final = 1.0
"""The timeout for reading log lines from one log keeper process."""
READ_S: Final = 4.0
"""The time limit for collecting the lines of one log request.

The manager waits one second longer than this. A running request can delay the agent's shutdown by
up to this time.
"""


class ServiceLogs:
    """Handles managers' requests for service logs, with one asyncio task per request."""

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
        """The number of log requests in progress, keyed by service id."""
        self._readers = ThreadPoolExecutor(READERS, "logs")

    def handle_request(self, connection_id: int, request: LogRequest) -> None:
        """Start an asyncio task that reads a service's log and responds on `connection_id`."""
        task = self._group.create_task(self._respond(connection_id, request))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    def cancel(self) -> None:
        """Cancel all log requests that are in progress."""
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
            if not self._reading[service_id]:
                del self._reading[service_id]


def _read(directory: Path, files: int, request: LogRequest, clock: Clock) -> LogChunk:
    """Return the log lines that `request` asks for, with secret values redacted.

    `directory` contains the service's log sockets. `files` is a descriptor of the service's tmpfs,
    which holds the values to redact. This function closes the descriptor.
    """
    with linux.closing(files):
        return _collect_lines(directory, Path(f"/proc/self/fd/{files}"), request, clock)


def _collect_lines(directory: Path, mount: Path, request: LogRequest, clock: Clock) -> LogChunk:
    """Collect a service's log lines from the sockets in `directory`, and redact secret values.

    The values to redact are read from the service's tmpfs at `mount`. If the service prints new
    lines during this call, they are left for the next request.
    """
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
    """Shorten `lines` to at most `limit` lines and `LOG_BYTES`; return (lines, cursor).

    This works like `tail` if `last` is true, and like `head` otherwise. One line always remains,
    even if it is too long.

    The cursor is the timestamp after which the next request should continue. It is None unless
    lines were cut off at the end.
    """
    selected: list[Line] = []
    size = 0
    for line in reversed(lines) if last else lines:
        size += len(line.text)
        if selected and (size > LOG_BYTES or len(selected) >= limit):
            return (selected[::-1], None) if last else (selected, selected[-1].at_s)
        selected.append(line)
    return selected[::-1] if last else selected, None


def _list_sockets(directory: Path) -> list[Path]:
    """Return the newest log sockets in `directory`, at most `KEEPERS` of them."""
    with suppress(OSError):
        found = [path for path in directory.iterdir() if path.suffix == ".sock"]
        found.sort(key=lambda path: path.stat().st_mtime, reverse=True)
        return found[:KEEPERS]
    return []


def _fetch_from_keeper(
    path: Path, after_s: float, request: LogRequest, timeout_s: float
) -> list[Line] | None:
    """Fetch the lines logged after the time `after_s` from the keeper's socket at `path`.

    Returns None if a retry could help, for example after a timeout. Returns an empty list if the
    keeper has exited or its response is unusable.
    """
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
