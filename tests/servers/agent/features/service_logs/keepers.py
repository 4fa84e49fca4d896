"""Helpers that test the agent's log collection against fake log keepers on real sockets.

A log keeper is the process that stores a program's recent output.
"""

import asyncio
import json
import socket
import threading
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from dataclasses import asdict
from pathlib import Path
from typing import Any, cast

from strongroom.agent.features.service_logs.logs import ServiceLogs
from strongroom.agent.mounts.table import MountTable
from strongroom.agent.programs.log_keeper import Line
from strongroom.agent.workload.call import short_address
from strongroom.cluster.protocol.wire import LogChunk, LogRequest, ServiceAssignment
from tests.harness.fakes.clock import ManualClock

TIMEOUT_S = 30.0
WEB, OTHER, MUTE = "w" * 26, "o" * 26, "m" * 26


class Clock(ManualClock):
    """A manual clock that advances by `step_s` each time its monotonic time is read."""

    step_s = 0.0

    def monotonic_s(self) -> float:
        """Advance the clock by `step_s` and return the monotonic time."""
        self.advance(self.step_s)
        return super().monotonic_s()


class FakeMountTable:
    """A fake `MountTable`, the agent's record of the services whose secrets are mounted.

    All its services use the same directory, which holds one secret file.
    """

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        (directory / "..1").mkdir()
        (directory / "..1/db").write_bytes(b"hunter22")
        (directory / "..data").symlink_to("..1")
        self.mounted = {
            WEB: ServiceAssignment(WEB, "web", 1, 1, 1, (), logs=True),
            OTHER: ServiceAssignment(OTHER, "other", 1, 1, 1, (), logs=True),
            MUTE: ServiceAssignment(MUTE, "mute", 1, 1, 1, ()),
            "../x": ServiceAssignment("../x", "web", 1, 1, 1, (), logs=True),
        }

    def path_of(self, service_id: str) -> Path:
        """Return the directory of a service's secret files, which is the same for all services
        here.
        """
        del service_id
        return self._directory


class Node:
    """A test harness for `ServiceLogs`, the part of the agent that serves the logs of services.

    It plays the manager: it requests logs, and collects the responses.
    """

    def __init__(self, directory: Path, group: asyncio.TaskGroup) -> None:
        self.logs_dir = directory / "logs" / WEB
        self.logs_dir.mkdir(parents=True)
        self.mount = directory / "mount"
        self.mount.mkdir()
        self.clock = Clock()
        self.sent: asyncio.Queue[tuple[int, LogChunk]] = asyncio.Queue()
        table = cast("MountTable", FakeMountTable(self.mount))
        self.logs = ServiceLogs(directory, table, self.clock, group, self._send)

    async def _send(self, link: int, chunk: LogChunk) -> None:
        await self.sent.put((link, chunk))

    async def request_logs(
        self, service_id: str = WEB, tail: int = 100, after_s: float | None = None
    ) -> LogChunk:
        self.logs.handle_request(3, LogRequest(5, service_id, tail, after_s))
        async with asyncio.timeout(TIMEOUT_S):
            link, chunk = await self.sent.get()
        assert link == 3
        assert chunk.number == 5
        return chunk

    def now(self) -> float:
        return self.clock.boottime_s()


@asynccontextmanager
async def run_log_service(directory: Path) -> AsyncIterator[Node]:
    async with asyncio.TaskGroup() as group:
        node = Node(directory, group)
        yield node
        node.logs.cancel()


@contextmanager
def serve_fake_keeper(
    path: Path, *lines: Line, raw: bytes | None = None, size: int | None = None
) -> Iterator[None]:
    """Serve a fake log keeper (the process that stores a program's output) on the socket `path`.

    It returns the `lines` that are newer than each request's cursor. To fake a malformed response,
    `raw` overrides the body, and `size` overrides the length in the header.
    """
    with socket.socket(socket.AF_UNIX) as listening, short_address(path) as address:
        listening.bind(address)
        listening.listen()

        def serve() -> None:
            while True:
                try:
                    connection, _ = listening.accept()
                except OSError:
                    return
                with connection, connection.makefile("rb") as stream:
                    after_s = json.loads(stream.readline())["after"]
                    rows = [asdict(line) for line in lines if line.at_s > after_s]
                    body = raw if raw is not None else json.dumps(rows).encode()
                    header: dict[str, Any] = {"v": 1, "ok": True, "size": size or len(body)}
                    connection.sendall(json.dumps(header).encode() + b"\n" + body)

        thread = threading.Thread(target=serve)
        thread.start()
        try:
            yield
        finally:
            listening.shutdown(socket.SHUT_RDWR)
            thread.join(TIMEOUT_S)


def build_line(at_s: float, text: str) -> Line:
    return Line(at_s, 1_000.0 + at_s, "stdout", text)


def list_texts(chunk: LogChunk) -> list[str]:
    return [entry.text for entry in chunk.lines]
