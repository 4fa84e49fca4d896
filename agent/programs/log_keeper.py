"""The keeper: a process that passes on a service's output and keeps the last lines in memory.

    program --pipe--> keeper --> the standard output and error of `exec`
                      keeper --> a ring buffer, readable over a socket that only root can use

`agent.programs.output_copy` starts the keeper as a separate process, so that the program's pipes
stay open when the agent restarts. The keeper exits after the program and all its children have
exited. The lines are then lost, because they are never written to disk.

Secret values are redacted from each line as it arrives. The keeper therefore holds the values in
memory until it exits, even after they have been erased from the service's files.

Standard library only. Source: docs/how-to/troubleshoot.md#logs.
"""

import json
import os
import socket
from collections import deque
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass
from itertools import chain, islice
from pathlib import Path
from typing import Final

from strongroom.agent.host import linux
from strongroom.agent.programs.launch import Launch, complain
from strongroom.agent.programs.output_copy import Captured, Copier, capture
from strongroom.agent.workload.call import MAX_LINE_BYTES, PROTOCOL_VERSION, short_address
from strongroom.cluster.host.system import Clock
from strongroom.cluster.protocol.postgresql_login import split_login

RING_BYTES: Final = 524_288
RING_LINES: Final = 5_000
MAX_LINE: Final = 8_192
"""The length in bytes to which a log line is truncated, after secrets have been redacted."""
MAX_PENDING: Final = 65_536
"""The maximum number of bytes that are buffered while waiting for the end of a log line.

A longer line is dropped entirely. Truncating it could cut a secret in two, and the first part would
then not be recognised and redacted.
"""
TOO_LONG: Final = b"[line too long]"
_CUT: Final = b" [cut]"
_STEP_S: Final = 1e-6


@dataclass(frozen=True, slots=True)
class Line:
    """One line of a program's output, without the trailing newline."""

    at_s: float
    """When the log line arrived, in CLOCK_BOOTTIME seconds.

    The time is unique within one program's log, so readers use it as a cursor.
    """
    time_s: float
    """The Unix time at which the log line arrived, for display."""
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
            self._append(end)
            yield self._pop_line()
        self._append(rest)

    def rest(self) -> Iterator[bytes]:
        """Yield the last line if the stream ended without a newline."""
        if self._pending or self._overflowed:
            yield self._pop_line()

    def _append(self, data: bytes) -> None:
        if len(self._pending) + len(data) > MAX_PENDING:
            self._overflowed = True
            self._pending.clear()
        if not self._overflowed:
            self._pending += data

    def _pop_line(self) -> bytes:
        line = TOO_LONG if self._overflowed else bytes(self._pending)
        self._pending.clear()
        self._overflowed = False
        return line


class Ring:
    """A ring buffer of a program's latest stdout and stderr lines, limited in count and size.

    The lines' timestamps increase strictly, so a reader can continue after the last timestamp that
    it saw.
    """

    def __init__(self) -> None:
        self._lines: deque[Line] = deque()
        self._size = 0
        self._last_s = 0.0

    def add(self, stream: str, text: bytes, at_s: float, time_s: float) -> None:
        """Append an already redacted log line, and drop the oldest lines if the buffer is full.

        The line's arrival time is given twice: `at_s` in CLOCK_BOOTTIME seconds, `time_s` as Unix
        time.
        """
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


MAX_RESPONSE_BYTES: Final = 1_000_000
"""The maximum size of the JSON response in which the log keeper returns log lines.

The limit leaves room for all the text that the agent sends to a manager at once, even if every
character needs a JSON escape.
"""
_STREAMS: Final = {1: "stdout", 2: "stderr"}
_CLIENT_TIMEOUT_S: Final = 1.0
"""The timeout for a client of the log socket.

It is short, because the program's output is not forwarded while a client is served.
"""


def keep_log(launch: Launch, socket_path: Path) -> Captured:
    """Redirect this process's stdout and stderr through a new log keeper process.

    The keeper forwards the output, and serves the most recent lines on `socket_path`.
    """
    # A descriptor, not a path: another service may get the path before the program ends.
    with linux.opened(launch.mount_path, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC) as files:
        keeper = Keeper(socket_path, Path(f"/proc/self/fd/{files}"), Clock())
        return capture(launch, [[stream] for stream in _STREAMS], keeper.run)


class Keeper:
    """Stores the last lines of a program's output, and serves log requests."""

    def __init__(self, socket_path: Path, mount_path: Path, clock: Clock) -> None:
        self._path = socket_path
        self._clock = clock
        self._redactor = Redactor(mount_path)
        self._ring = Ring()
        self._cutters = {stream: LineCutter() for stream in _STREAMS}

    def run(self, copier: Copier) -> None:
        """Forward and buffer the program's output until its stdout and stderr are both closed."""
        readers = {}
        try:
            listening = self._listen()
            readers[listening.fileno()] = lambda: self._serve_request(listening)
        except OSError as error:
            complain(f"no log is kept: {error.strerror}")  # the output is still passed on
        try:
            # Also while the program is silent: a value may be erased before it is printed.
            copier.run(self._keep, readers, tick=self._redactor.patterns)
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
        finally:
            with suppress(OSError):
                early.unlink()
        return listening

    def _keep(self, stream: int, data: bytes) -> None:
        """Split the output `data` into lines, redact secrets, and add the lines to the log.

        Empty `data` signals the end of the stream.
        """
        cutter = self._cutters[stream]
        lines = list(cutter.feed(data) if data else cutter.rest())
        patterns = self._redactor.patterns() if lines else []
        for line in lines:
            text = redacted(line.removesuffix(b"\r"), patterns)
            self._ring.add(_STREAMS[stream], text, self._clock.boottime_s(), self._clock.now_s())

    def _serve_request(self, listening: socket.socket) -> None:
        with suppress(OSError, ValueError):
            connection, _ = listening.accept()
            with connection:
                connection.settimeout(_CLIENT_TIMEOUT_S)
                with connection.makefile("rb") as stream:
                    after_s, last = _parse_request(stream.readline(MAX_LINE_BYTES))
                body = self._encode_lines(after_s, last=last)
                header = {"v": PROTOCOL_VERSION, "ok": True, "size": len(body)}
                connection.sendall(json.dumps(header).encode() + b"\n" + body)

    def _encode_lines(self, after_s: float, *, last: bool) -> bytes:
        """Return the lines logged after the time `after_s`, as JSON.

        Lines are left out to stay within `MAX_RESPONSE_BYTES`. With `last`, the newest lines are
        preferred. Otherwise the oldest are.
        """
        lines = self._ring.after(after_s)
        rows: list[bytes] = []
        size = 2
        for line in reversed(lines) if last else lines:
            row = json.dumps(asdict(line), ensure_ascii=False).encode()
            size += len(row) + 1
            if size > MAX_RESPONSE_BYTES:
                break
            rows.append(row)
        return b"[" + b",".join(rows[::-1] if last else rows) + b"]"


def _parse_request(line: bytes) -> tuple[float, bool]:
    """Parse a JSON request for log lines, and return (after, last).

    The client wants the lines that are newer than the timestamp `after`. If they do not all fit,
    `last` asks for the newest ones. Raises ValueError if the request is malformed.
    """
    try:
        request = json.loads(line)
        return float(request["after"]), bool(request["last"])
    except (ValueError, LookupError, TypeError, OverflowError, RecursionError):
        raise ValueError("the request for lines cannot be read") from None


# Redaction. This is no complete protection: it finds values exactly as they are in the service's
# files, those of several lines also line by line, and those of one line as templates write them
# into URLs and JSON, or as a PostgreSQL password. Otherwise encoded, split or partial values are
# not found. The source of these rules is docs/design/exec.md#secrets-in-logs.

REDACTED: Final = b"[redacted]"
WITHHELD: Final = b"[withheld: the service's files are gone or busy; if this lasts, restart it]"
SHORTEST: Final = 4
"""The minimum length of a secret value that is redacted from logs.

Shorter values would match too much ordinary text, and can be guessed anyway.
"""
SHORTEST_LINE: Final = 8
MAX_VALUE_LINES: Final = 200
"""The maximum number of lines of a multi-line secret that are redacted from logs.

The limit bounds the time spent searching each line of output.
"""
FORMER_VALUES: Final = 4
"""How many of a secret's previous values are still redacted from logs after rotations.

The number is limited because every value slows down the search. The value with which the program
started is always redacted, regardless of this limit.
"""
_MAX_VALUE: Final = 1_048_576
_FRAME: Final = b"-----"
"""The prefix of PEM's BEGIN and END lines, which are not secret and so are not redacted."""


class Redactor:
    """Tracks the secret values that must be redacted from one service's log.

    A program can print a secret long after the secret was rotated or removed. Most programs either
    read a file once at startup, or reload it on every change. So each file's first value and its
    most recent values are remembered.

    An unknown value cannot be redacted. So all output is withheld from the log while the program
    might know such a value:

    - All of the service's files were wiped.
    - A file cannot be read, because a program has locked it with F_SETLEASE.
    - A file was removed, and its last value may have been missed.
    """

    def __init__(self, mount: Path) -> None:
        self._mount = mount
        self._set: tuple[int, int] | None = None
        self._names: set[str] = set()
        self._missed: set[str] = set()
        self._first: dict[str, list[bytes]] = {}
        self._latest: dict[str, list[bytes]] = {}
        self._patterns: list[bytes] = []

    def patterns(self) -> Sequence[bytes] | None:
        """Return the byte strings to redact from the service's log, longest first.

        Returns None if some secret could not be read, in which case no output may be logged.
        """
        # Read before the files, so that the next call notices files published in between.
        current = _identify_generation(self._mount)
        if current is None:
            self._set = None
            return None
        if current != self._set:
            try:
                found = _load_values(self._mount)
            except BlockingIOError:
                return None
            if self._set is None or current[0] != self._set[0] + 1:
                self._missed |= self._names
            self._set, self._names = current, set(found)
            self._missed -= self._names
            self._remember(found)
        return None if self._missed else self._patterns

    def _remember(self, found: Mapping[str, list[bytes]]) -> None:
        for name, values in found.items():
            self._first.setdefault(name, values)
            erased = [value for value in self._latest.get(name, ()) if value not in values]
            self._latest[name] = erased[-FORMER_VALUES:] + values
        self._patterns = patterns_of(set(chain(*self._first.values(), *self._latest.values())))


def redacted(text: bytes, patterns: Sequence[bytes] | None) -> bytes:
    """Return the log line `text` with each of `patterns` replaced by `[redacted]`.

    `patterns` must be sorted longest first. If `patterns` is None, the whole line is replaced by a
    placeholder.
    """
    if patterns is None:
        return WITHHELD
    if not patterns or len(text) < len(patterns[-1]):
        return text
    for pattern in patterns:
        text = text.replace(pattern, REDACTED)
    return text


def patterns_of(values: Iterable[bytes]) -> list[bytes]:
    """Return the byte strings to redact from logs in order to hide the secret `values`.

    The longest string comes first, because a longer string may contain a shorter string.
    """
    found: set[bytes] = set()
    for value in values:
        found.update(form for form in (value, value.strip()) if len(form.strip()) >= SHORTEST)
        lines = (line.strip() for line in value.splitlines())
        secret = (x for x in lines if len(x) >= SHORTEST_LINE and not x.startswith(_FRAME))
        found.update(islice(dict.fromkeys(secret), MAX_VALUE_LINES))
        line = value.strip()
        if len(line) >= SHORTEST and len(line.splitlines()) == 1:
            found.update(_list_encodings(line))
        if login := split_login(line):
            found.add(login[1])
    return sorted(found, key=lambda pattern: (-len(pattern), pattern))


def _list_encodings(value: bytes) -> set[bytes]:
    if value.isalnum():
        return set()
    # Imported here: most values do not need it, and each program with logs has its own keeper.
    from urllib.parse import quote_from_bytes  # noqa: PLC0415

    text = json.dumps(value.decode(errors="replace"))
    return {quote_from_bytes(value, safe="").encode(), text[1:-1].encode()}


def _identify_generation(mount: Path) -> tuple[int, int] | None:
    """Return a value that changes with every update of the files in `mount`.

    The value is the generation number and the inode of the `..data` symlink. The result is None if
    there is no such symlink.
    """
    link = mount / "..data"
    try:
        # The inode too: after all files were wiped, generation numbers start again.
        return int(str(link.readlink()).lstrip(".")), link.lstat().st_ino
    except (OSError, ValueError):
        return None


def _load_values(mount: Path) -> Mapping[str, list[bytes]]:
    """Return the old and current contents of each file in `mount`, oldest first, by file name.

    Raises BlockingIOError if a program has locked any of the files with F_SETLEASE (fcntl(2)).
    """
    found: dict[str, list[bytes]] = {}
    for directory in sorted(_generations(mount), key=lambda path: (len(path), path)):
        for entry in _list_files(directory):
            value = _read_file(entry.path)
            if value is not None and value not in found.setdefault(entry.name, []):
                found[entry.name].append(value)
    return found


def _list_files(generation: str) -> list[os.DirEntry[str]]:
    with suppress(OSError):  # a generation that is removed meanwhile must not hide the others
        return [
            entry
            for entry in os.scandir(generation)
            # Without `..manifest`, which contains no secret value.
            if not entry.name.startswith(".") and entry.is_file(follow_symlinks=False)
        ]
    return []


def _generations(mount: Path) -> list[str]:
    with suppress(OSError):
        return [
            entry.path
            for entry in os.scandir(mount)
            if entry.name.startswith("..") and entry.is_dir(follow_symlinks=False)
        ]
    return []


def _read_file(path: str) -> bytes | None:
    try:
        descriptor = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC)
        with os.fdopen(descriptor, "rb") as file:
            return file.read(_MAX_VALUE)
    except BlockingIOError:
        raise
    except OSError:
        return None
