"""The keeper: a process that passes on a service's output and keeps the last lines in memory.

    program --pipe--> keeper --> the standard output and error of `exec`
                      keeper --> a ring buffer, readable over a socket that only root can use

It is a separate process, so that the service's pipes survive the agent. It ends when the program
and all its children have ended, and the lines are lost then. They are never written to a disk.
Secret values are redacted when a line arrives, while they are still in the service's files.
Standard library only. Source: docs/how-to/services.md#logs.
"""

import json
import os
import select
import selectors
import signal
import socket
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass
from itertools import islice
from pathlib import Path
from typing import Final, NoReturn

from strongroom.agent import linux
from strongroom.agent.workload.call import MAX_LINE_BYTES, PROTOCOL_VERSION, short_address
from strongroom.cluster.protocol import job_control, memory
from strongroom.cluster.protocol.postgresql_login import split_login
from strongroom.cluster.protocol.system_calls import open_pidfd
from strongroom.cluster.protocol.tracebacks import report_uncaught
from strongroom.cluster.system import Clock

RING_BYTES: Final = 524_288
RING_LINES: Final = 5_000
MAX_LINE: Final = 8_192
"""Longer lines are cut to this length, after redaction."""
MAX_PENDING: Final = 65_536
"""Longer lines are dropped: a cut before redaction could leave the first part of a secret value."""
TOO_LONG: Final = b"[line too long]"
_CUT: Final = b" [cut]"
_STEP_S: Final = 1e-6


@dataclass(frozen=True, slots=True)
class Line:
    """One line, without its newline."""

    at_s: float
    """CLOCK_BOOTTIME seconds; unique in its ring, and used as the cursor."""
    time_s: float
    """Seconds since 1970, for display."""
    stream: str
    text: str


class LineCutter:
    """Splits one stream into lines. A line may arrive in several parts."""

    def __init__(self) -> None:
        self._pending = bytearray()
        self._overflowed = False

    def feed(self, data: bytes) -> Iterator[bytes]:
        """Add data, and yield the lines that are complete now."""
        *ends, rest = data.split(b"\n")
        for end in ends:
            self._take(end)
            yield self._taken()
        self._take(rest)

    def rest(self) -> Iterator[bytes]:
        """Yield the last line if the stream ended without a newline."""
        if self._pending or self._overflowed:
            yield self._taken()

    def _take(self, data: bytes) -> None:
        if len(self._pending) + len(data) > MAX_PENDING:
            self._overflowed = True
            self._pending.clear()
        if not self._overflowed:
            self._pending += data

    def _taken(self) -> bytes:
        line = TOO_LONG if self._overflowed else bytes(self._pending)
        self._pending.clear()
        self._overflowed = False
        return line


class Ring:
    """The last lines of both streams, limited in number and size (pure).

    `at_s` increases strictly, so a reader that has all lines up to a time can request later ones.
    """

    def __init__(self) -> None:
        self._lines: deque[Line] = deque()
        self._size = 0
        self._last_s = 0.0

    def add(self, stream: str, text: bytes, at_s: float, time_s: float) -> None:
        """Add a redacted line, and drop the oldest lines above the limits."""
        if len(text) > MAX_LINE:
            text = text[:MAX_LINE] + _CUT
        self._last_s = max(at_s, self._last_s + _STEP_S)
        line = Line(self._last_s, time_s, stream, text.decode("utf-8", "backslashreplace"))
        self._lines.append(line)
        self._size += len(line.text)
        while self._size > RING_BYTES or len(self._lines) > RING_LINES:
            self._size -= len(self._lines.popleft().text)

    def after(self, at_s: float) -> list[Line]:
        """Return the lines that arrived after `at_s`, the oldest first."""
        return [line for line in self._lines if line.at_s > at_s]


ANSWER_BYTES: Final = 1_000_000
"""The size limit of one answer. It is larger than a message to a manager, also with six bytes for
each character and `LOG_LINES` rows, so it never limits that message."""
STALLED_S: Final = 10.0
"""How long a keeper may pass on nothing while output of its ended program remains."""
FINISH_S: Final = 120.0
"""How long it may take in all: a process outside the service may write without end."""
_CHUNK: Final = 65_536
_PROGRESS: Final = os.O_NONBLOCK | os.O_CLOEXEC
_STREAMS: Final = ("stdout", "stderr")
_CLIENT_TIMEOUT_S: Final = 1.0
"""The time limit for a client of the socket: the program's output waits meanwhile."""


class Captured:
    """Sends standard streams of this process to a keeper, until `finish`."""

    def __init__(self, keeper: int, progress: int, originals: Mapping[int, int]) -> None:
        """`progress`: a pipe on which the keeper writes whenever it has passed something on.

        `originals`: copies of the streams as they were, by number.
        """
        self._keeper = keeper
        self._progress = progress
        self._originals = originals

    def finish(self) -> None:
        """Restore the streams, and wait until the keeper has passed on everything.

        It is killed if it cannot: its reader has stalled, or a process outside the service still
        has the program's end of a pipe.
        """
        for number, original in self._originals.items():
            os.dup2(original, number)
            os.close(original)
        with suppress(ChildProcessError):
            # No other process can get the keeper's pid before `waitpid`.
            if not _finishes(self._keeper, self._progress):
                os.kill(self._keeper, signal.SIGKILL)
            os.waitpid(self._keeper, 0)
        os.close(self._progress)


def _finishes(child: int, progress: int) -> bool:
    """Wait until a child has ended, without reaping it; return False if it stalls or does not."""
    try:
        handle = open_pidfd(child)
    except ProcessLookupError:
        return True
    clock = Clock()
    until_s = clock.monotonic_s() + FINISH_S
    with linux.closing(handle):
        while clock.monotonic_s() < until_s:
            ready = select.select((handle, progress), (), (), STALLED_S)[0]
            if handle in ready or not ready:
                return bool(ready)
            if not os.read(progress, _CHUNK):
                return bool(select.select((handle,), (), (), STALLED_S)[0])  # it ends
        return False


def capture(socket_path: Path, mount_path: Path) -> Captured:
    """Start a keeper and send this process's standard output and error to it.

    `mount_path`: the service's files. Call it in a single-threaded process, before its namespaces
    change.
    """
    # A descriptor, not a path: another service may get the path before the program ends.
    files = os.open(mount_path, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
    out_read, out_write = os.pipe()
    err_read, err_write = os.pipe()
    progress, moved = os.pipe2(_PROGRESS)
    keeper = os.fork()
    if keeper == 0:
        os.close(out_write)
        os.close(err_write)
        links = Path(f"/proc/self/fd/{files}")
        pipes = (out_read, err_read)
        _guarded(lambda: Keeper(socket_path, links, pipes, moved, Clock()).run())
    os.close(moved)
    os.close(files)
    os.close(out_read)
    os.close(err_read)
    originals = {1: os.dup(1), 2: os.dup(2)}
    os.dup2(out_write, 1)
    os.dup2(err_write, 2)
    os.close(out_write)
    os.close(err_write)
    return Captured(keeper, progress, originals)


def pass_on(streams: Sequence[int]) -> Captured:
    """Start a process that copies a pipe to what is behind `streams`, and keeps nothing.

    `streams`: standard output, error, or both if they are the same. See `capture`.
    """
    read, write = os.pipe()
    progress, moved = os.pipe2(_PROGRESS)
    keeper = os.fork()
    if keeper == 0:
        os.close(write)
        for other in {0, 1, 2} - {streams[0]}:
            with suppress(OSError):
                os.close(other)  # the pipe of another stream would stay open
        _guarded(lambda: _copy(read, streams[0], moved))
    os.close(read)
    os.close(moved)
    originals = {stream: os.dup(stream) for stream in streams}
    for stream in streams:
        os.dup2(write, stream)
    os.close(write)
    return Captured(keeper, progress, originals)


def _copy(pipe: int, target: int, moved: int) -> None:
    while data := os.read(pipe, _CHUNK):
        _write(target, data)
        _tell(moved)


def _guarded(run: Callable[[], None]) -> NoReturn:
    """Run a keeper in a forked child, and exit without the parent's cleanup."""
    try:
        for number in job_control.CATCHABLE:
            # The keeper must outlive the program, to pass on its last output.
            signal.signal(number, signal.SIG_IGN)
        linux.prctl(linux.PR_SET_DUMPABLE, 0)
        with suppress(OSError):
            memory.lock_memory()
        run()
    except Exception as error:  # noqa: BLE001  # the top level of this process
        report_uncaught(error)
    finally:
        os._exit(0)


class Keeper:
    """Copies two pipes to this process's standard output and error, and answers log requests."""

    def __init__(
        self,
        socket_path: Path,
        mount_path: Path,
        pipes: tuple[int, int],
        moved: int,
        clock: Clock,
    ) -> None:
        """`moved`: where to tell that output was passed on."""
        self._path = socket_path
        self._moved = moved
        self._clock = clock
        self._redactor = Redactor(mount_path)
        self._ring = Ring()
        self._cutters = {pipe: LineCutter() for pipe in pipes}
        self._streams = dict(zip(pipes, _STREAMS, strict=True))
        self._targets = dict(zip(pipes, (1, 2), strict=True))
        self._selector = selectors.DefaultSelector()

    def run(self) -> None:
        """Run until both pipes are closed."""
        listening = self._listen()
        # Before the program reads its files, so that the redactor notices if one is removed later.
        self._redactor.patterns()
        open_pipes = set(self._cutters)
        for pipe in open_pipes:
            self._selector.register(pipe, selectors.EVENT_READ)
        try:
            while open_pipes:
                for key, _ in self._selector.select():
                    if key.fd not in self._cutters:
                        self._answer(listening)
                    elif not self._pass_on(key.fd):
                        self._selector.unregister(key.fd)
                        open_pipes.discard(key.fd)
        finally:
            with suppress(OSError):
                self._path.unlink()

    def _listen(self) -> socket.socket:
        listening = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        # Under a hidden name until it listens: the agent deletes a socket that refuses connections.
        early = self._path.with_name(f".{self._path.stem}")
        try:
            # The parent too, so that other users cannot see which services keep a log.
            for directory in (self._path.parent.parent, self._path.parent):
                directory.mkdir(mode=0o700, exist_ok=True)
            with short_address(early) as address:
                listening.bind(address)
            early.chmod(0o600)
            listening.listen(4)
            early.rename(self._path)
            self._selector.register(listening, selectors.EVENT_READ)
        except OSError as error:
            # The program runs without a log; its output is still passed on.
            message = f"strongroom-agent exec: no log is kept: {error.strerror}\n"
            _write(2, message.encode())
            with suppress(OSError):
                early.unlink()
        return listening

    def _pass_on(self, pipe: int) -> bool:
        """Read from a pipe, and keep and pass on the data; return False at its end."""
        data = os.read(pipe, _CHUNK)
        cutter = self._cutters[pipe]
        self._keep(self._streams[pipe], list(cutter.feed(data) if data else cutter.rest()))
        _write(self._targets[pipe], data)
        _tell(self._moved)
        return bool(data)

    def _keep(self, stream: str, lines: list[bytes]) -> None:
        patterns = self._redactor.patterns() if lines else []
        for line in lines:
            text = redacted(line.removesuffix(b"\r"), patterns)
            self._ring.add(stream, text, self._clock.boottime_s(), self._clock.now_s())

    def _answer(self, listening: socket.socket) -> None:
        with suppress(OSError, ValueError):
            connection, _ = listening.accept()
            with connection:
                connection.settimeout(_CLIENT_TIMEOUT_S)
                with connection.makefile("rb") as stream:
                    after_s, last = _asked(stream.readline(MAX_LINE_BYTES))
                body = self._found(after_s, last=last)
                header = {"v": PROTOCOL_VERSION, "ok": True, "size": len(body)}
                connection.sendall(json.dumps(header).encode() + b"\n" + body)

    def _found(self, after_s: float, *, last: bool) -> bytes:
        """Return the lines after `after_s` that fit into one answer, as JSON: the last or the first
        of them.
        """
        lines = self._ring.after(after_s)
        kept: list[bytes] = []
        size = 2
        for line in reversed(lines) if last else lines:
            row = json.dumps(asdict(line), ensure_ascii=False).encode()
            size += len(row) + 1
            if size > ANSWER_BYTES:
                break
            kept.append(row)
        return b"[" + b",".join(kept[::-1] if last else kept) + b"]"


def _asked(line: bytes) -> tuple[float, bool]:
    """Return a request's `after` and `last`. Raises ValueError if it is malformed."""
    try:
        request = json.loads(line)
        return float(request["after"]), bool(request["last"])
    except (ValueError, LookupError, TypeError, OverflowError, RecursionError):
        raise ValueError("the request for lines cannot be read") from None


def _tell(moved: int) -> None:
    """Note that output was passed on. The pipe may be full: it is read at the end only."""
    with suppress(OSError):
        os.write(moved, b".")


def _write(target: int, data: bytes) -> None:
    """Write all data. A closed target is ignored, so that the program continues."""
    with suppress(OSError):
        while data:
            try:
                data = data[os.write(target, data) :]
            except BlockingIOError:
                # Another process that shares the target made it non-blocking.
                select.select((), (target,), ())


# Redaction. This is no complete protection: it finds values exactly as they are in the service's
# files, those of several lines also line by line, and those of one line as templates write them
# into URLs and JSON, or as a PostgreSQL password. Otherwise encoded, split or partial values are
# not found. Values stay in memory until the files change. The source of these rules is
# the section "Secrets in logs" of docs/how-to/services.md.

REDACTED: Final = b"[redacted]"
WITHHELD: Final = b"[withheld: the service's files are gone]"
SHORTEST: Final = 4
"""Shorter values are not redacted: they match too much text, and can be guessed anyway."""
SHORTEST_LINE: Final = 8
MAX_VALUE_LINES: Final = 200
"""Lines of one value that are searched for: each costs time for every line of output."""
_MAX_VALUE: Final = 1_048_576
_FRAME: Final = b"-----"
"""The start of the first and last line of a PEM block, which are public."""


class Redactor:
    """Returns the patterns for one service's output, and remembers the names of its files.

    If one of these files is gone, because its lease ended or the service was removed, the program
    may still print its value, which cannot be found any more. Then all output is withheld.
    """

    def __init__(self, mount: Path) -> None:
        self._mount = mount
        self._set: tuple[str, int] | None = None
        self._names: set[str] = set()
        self._patterns: list[bytes] = []

    def patterns(self) -> Sequence[bytes] | None:
        """Return the patterns to redact; None if all output must be withheld."""
        # Read before the files, so that the next call notices files published in between.
        current = _published(self._mount)
        if current is not None and current == self._set:
            return self._patterns
        self._set, self._patterns = None, []
        found = _files(self._mount)
        if current is None or self._names - found.keys():
            return None
        self._names |= found.keys()
        self._patterns = patterns_of(one for values in found.values() for one in values)
        self._set = current
        return self._patterns


def redacted(text: bytes, patterns: Sequence[bytes] | None) -> bytes:
    """Return a line of output with all matches redacted; withhold it if `patterns` is None.

    `patterns`: the longest first.
    """
    if patterns is None:
        return WITHHELD
    if not patterns or len(text) < len(patterns[-1]):
        return text
    for pattern in patterns:
        text = text.replace(pattern, REDACTED)
    return text


def patterns_of(values: Iterable[bytes]) -> list[bytes]:
    """Return the patterns for these values, the longest first: one may contain another."""
    found: set[bytes] = set()
    for value in values:
        found.update(one for one in (value, value.strip()) if len(one.strip()) >= SHORTEST)
        lines = (line.strip() for line in value.splitlines())
        secret = (x for x in lines if len(x) >= SHORTEST_LINE and not x.startswith(_FRAME))
        found.update(islice(dict.fromkeys(secret), MAX_VALUE_LINES))
        line = value.strip()
        if len(line) >= SHORTEST and len(line.splitlines()) == 1:
            found.update(_encoded(line))
        if login := split_login(line):
            found.add(login[1])
    return sorted(found, key=lambda one: (-len(one), one))


def _encoded(value: bytes) -> set[bytes]:
    if value.isalnum():
        return set()
    # Imported here: most values do not need it, and each program with logs has its own keeper.
    from urllib.parse import quote_from_bytes  # noqa: PLC0415

    text = json.dumps(value.decode(errors="replace"))
    return {quote_from_bytes(value, safe="").encode(), text[1:-1].encode()}


def _published(mount: Path) -> tuple[str, int] | None:
    """Return an identifier of the published generation; None if there is none."""
    link = mount / "..data"
    try:
        # The inode too: after all files were wiped, generation numbers start again.
        return str(link.readlink()), link.lstat().st_ino
    except OSError:
        return None


def _files(mount: Path) -> Mapping[str, set[bytes]]:
    """Return the values of each file name in all generations."""
    found: dict[str, set[bytes]] = {}
    for directory in _generations(mount):
        # One by one: a generation that is removed meanwhile must not hide the others.
        with suppress(OSError):
            for entry in os.scandir(directory):
                # Without `..manifest`, which contains no secret value.
                if not entry.name.startswith(".") and entry.is_file(follow_symlinks=False):
                    with suppress(OSError):
                        found.setdefault(entry.name, set()).add(_content(entry.path))
    return found


def _generations(mount: Path) -> list[str]:
    with suppress(OSError):
        return [
            entry.path
            for entry in os.scandir(mount)
            if entry.name.startswith("..") and entry.is_dir(follow_symlinks=False)
        ]
    return []


def _content(path: str) -> bytes:
    descriptor = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_CLOEXEC)
    with os.fdopen(descriptor, "rb") as file:
        return file.read(_MAX_VALUE)
