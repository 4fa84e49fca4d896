"""Starts and stops the lab's processes, and records them on disk for a later clean-up.

Pids are reused, so a process is identified by its pid, its start time and the boot id.
"""

import json
import os
import select
import signal
import subprocess
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from strongroom.cluster.host.system_calls import open_pidfd, send_pidfd_signal
from strongroom.lab.machine.layout import Layout

STOP_TIMEOUT_S = 20.0
INTERRUPTS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
"""The signals that end a lab."""
_START_TIME = 19
"""Which field of /proc/PID/stat has the start time; field 0 follows the command's name."""


@dataclass(slots=True)
class Process:
    """A process that the lab started.

    It runs in its own POSIX session, so Ctrl-C in the terminal does not interrupt it.
    """

    name: str
    popen: subprocess.Popen[bytes]
    log: Path
    identity: str

    @property
    def is_running(self) -> bool:
        """Whether the process is still running."""
        return self.popen.poll() is None

    def last_lines(self, count: int = 8) -> list[str]:
        """Return the last lines of the process's log."""
        return self.log.read_text(errors="replace").splitlines()[-count:]


class Processes:
    """All processes of one lab, by name."""

    def __init__(self, layout: Layout, environment: Mapping[str, str]) -> None:
        self._layout = layout
        self._environment = dict(environment)
        self._running: dict[str, Process] = {}

    def __getitem__(self, name: str) -> Process:
        return self._running[name]

    def __contains__(self, name: str) -> bool:
        return name in self._running

    def start(self, name: str, command: Sequence[str]) -> Process:
        """Start `command` in the background, and append its output to the log file for `name`."""
        if name not in self._running or not self._running[name].is_running:
            end_orphans(self._layout.process_files, name)  # the user may have started it again
        self._file(name).with_suffix(".command").write_text(json.dumps(list(command)))
        log = self._layout.logs / f"{name}.log"
        with _deferring_interrupts(), log.open("ab") as output:
            popen = subprocess.Popen(
                command,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=subprocess.STDOUT,
                env=self._environment,
                cwd=self._layout.working_directory,
                start_new_session=True,
            )
            process = Process(name, popen, log, identity_of(popen.pid))
            self._running[name] = process
            record = {"pid": popen.pid, "identity": process.identity}
            self._file(name).write_text(json.dumps(record))
        return process

    def load_command(self, name: str) -> list[str] | None:
        """Return the command with which a process was last started, or None."""
        with suppress(FileNotFoundError):
            return list(json.loads(self._file(name).with_suffix(".command").read_text()))
        return None

    def is_alive(self, name: str) -> bool:
        """Return whether a process runs, whichever of the lab's programs has started it."""
        if (descriptor := _open_recorded(self._file(name))) is None:
            return False
        has_ended = select.select([descriptor], [], [], 0)[0]
        os.close(descriptor)
        return not has_ended

    def identities(self) -> dict[str, str]:
        """Return the pid and start time of each running process, by name."""
        return {
            name: f"{process.popen.pid} {process.identity}"
            for name, process in self._running.items()
            if process.is_running
        }

    def send(self, name: str, number: signal.Signals) -> None:
        """Send a signal that does not end the process, such as SIGSTOP."""
        self._running[name].popen.send_signal(number)

    def stop(self, name: str) -> None:
        """Stop a process with SIGTERM, and wait for it."""
        self._end(self._running.pop(name), signal.SIGTERM)

    def kill(self, name: str) -> None:
        """Kill a process with SIGKILL, to simulate a power cut."""
        self._end(self._running.pop(name), signal.SIGKILL)

    def stop_all(self) -> None:
        """Stop all of the lab's processes at the same time.

        If they were stopped one by one, the last manager would wait in vain for a quorum.
        """
        for process in self._running.values():
            if process.is_running:
                self._file(process.name).unlink(missing_ok=True)
            process.popen.terminate()
            # A process that a scenario has suspended must resume to handle SIGTERM.
            process.popen.send_signal(signal.SIGCONT)
        end_orphans(self._layout.process_files)  # those that the user has started again
        for process in self._running.values():
            self._end(process, signal.SIGTERM)
        self._running.clear()

    def _end(self, process: Process, number: signal.Signals) -> None:
        process.popen.send_signal(number)
        try:
            process.popen.wait(STOP_TIMEOUT_S)
        except subprocess.TimeoutExpired:
            process.popen.kill()
            process.popen.wait(STOP_TIMEOUT_S)
        end_orphans(self._layout.process_files, process.name)

    def _file(self, name: str) -> Path:
        return self._layout.process_files / f"{name}.json"


@contextmanager
def _deferring_interrupts() -> Iterator[None]:
    """Handle the signals that end a lab only after the `with` block.

    A process that has started but is not yet recorded would escape the clean-up. Blocking the
    signals is no option, because the process would inherit the mask.
    """
    received: list[int] = []
    handlers = {
        number: signal.signal(number, lambda number, _frame: received.append(number))
        for number in INTERRUPTS
    }
    try:
        yield
    finally:
        for number, handler in handlers.items():
            signal.signal(number, handler)
        if received:
            signal.raise_signal(received[0])


def end_orphans(directory: Path, name: str = "*") -> list[str]:
    """Stop the processes that an earlier lab left running, or that the user has started again.

    `directory` has the pid files, of which `name` can select one. Returns a description of each
    stopped process, such as "m1 (pid 12)".
    """
    found: dict[str, int] = {}
    for file in sorted(directory.glob(f"{name}.json")):
        if (descriptor := _open_recorded(file)) is not None:
            found[f"{file.stem} (pid {json.loads(file.read_text())['pid']})"] = descriptor
        file.unlink()
    for number in (signal.SIGTERM, signal.SIGKILL):
        for descriptor in found.values():
            with suppress(ProcessLookupError):
                send_pidfd_signal(descriptor, number)
        for descriptor in found.values():
            select.select([descriptor], [], [], STOP_TIMEOUT_S)
    for descriptor in found.values():
        os.close(descriptor)
    return list(found)


def _open_recorded(file: Path) -> int | None:
    """Open a pidfd for the process in a pid file, or return None if that process is gone."""
    with suppress(FileNotFoundError, ValueError, KeyError, TypeError):
        recorded = json.loads(file.read_text())
        return _open_if_same_process(int(recorded["pid"]), str(recorded["identity"]))
    return None


def _open_if_same_process(pid: int, identity: str) -> int | None:
    """Open a pidfd (a file descriptor for a process), if `pid` is still the expected process.

    `identity` is what `identity_of` returned when the process was started. Returns None if the
    process has ended, or if another process now has its pid.
    """
    try:
        descriptor = open_pidfd(pid)
    except OSError:
        return None
    # Compare after opening: from then on, the descriptor always refers to the same process.
    if identity and identity_of(pid) == identity:
        return descriptor
    os.close(descriptor)
    return None


def identity_of(pid: int) -> str:
    """Return a string that distinguishes a process from others that get the same pid.

    It consists of the kernel's boot id and the process's start time. It is empty if there is no
    such process.
    """
    try:
        boot = Path("/proc/sys/kernel/random/boot_id").read_text().strip()
        fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    except OSError:
        return ""
    return f"{boot} {fields[_START_TIME]}"


def children_of(pid: int) -> list[int]:
    """Return the children of a process."""
    with suppress(OSError):
        return [
            int(child)
            for thread in Path(f"/proc/{pid}/task").iterdir()
            for child in (thread / "children").read_text().split()
        ]
    return []


def pause(seconds: float) -> None:
    """Sleep between two polls."""
    time.sleep(seconds)
