"""Finds the running programs of a service by reading /proc.

A process counts as a service's program if it has the service's uid and sees the service's tmpfs at
/run/secrets. It must also have been started by `exec`, or be the first process of a systemd unit
that bind-mounts the tmpfs. Jobs (`exec --job`, health checks and on-change commands) do not count.

Standard library only, because `exec` imports this module. Source: docs/how-to/services.md,
proc_pid_status(5).
"""

import io
import os
import signal
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from strongroom.agent.host import linux
from strongroom.cluster.host.system_calls import open_pidfd

_FIRST_PID: Final = "2"
"""The pid that a program has inside its sandbox, where it is the first child of pid 1."""
_JOB: Final = "strongroom-job"
"""The process name that marks the supervisor of `exec --job`. Only root can rename it."""
_SIGTIMEDWAIT: Final = {"x86_64": "128"}.get(os.uname().machine, "137")
"""The number of the system call rt_sigtimedwait."""
_START_TIME: Final = 19
"""The index of the start time among the fields that follow the name in /proc/PID/stat."""


class Program(NamedTuple):
    """A running program of a service, as yielded by `programs_of`.

    `pidfd` is closed when the generator advances to the next program.
    """

    pidfd: int
    own_namespace: bool
    """Whether `exec` started the program in a separate pid namespace."""
    started: int
    """The program's start time, in clock ticks since boot."""
    handled: int
    """A bit mask of the signals that the program catches, blocks or waits for."""
    identity: str
    """The pid and start time, as `identify` returns them."""
    masked: int
    """A bit mask of the signals that the program may only seem to handle.

    Blocking a signal normally counts as handling it. But shells and the C library briefly block all
    signals around each fork. In that state, this mask has the signals that lack a handler.
    Otherwise it is 0.
    """

    def handles(self, number: signal.Signals) -> bool:
        """Return whether the program catches, blocks or waits for the signal `number`."""
        return bool(self.handled >> (number - 1) & 1)

    def surely_handles(self, number: signal.Signals) -> bool:
        """Return whether the program certainly handles the signal `number`.

        Unlike `handles`, this is not misled by a program that briefly blocks all signals while it
        forks.
        """
        return bool((self.handled & ~self.masked) >> (number - 1) & 1)


def identify(pid: int) -> str:
    """Return "PID-STARTTIME", which identifies a process even if its pid is reused later.

    Return "" if the process has exited.
    """
    try:
        fields = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()
    except (FileNotFoundError, ProcessLookupError):
        return ""
    return "" if fields[0] == b"Z" else f"{pid}-{int(fields[_START_TIME])}"


def mark_as_job() -> None:
    """Rename this process to mark it as the supervisor of a job, such as `exec --job`.

    The agent does not count a job among the service's running programs. Call this function before
    the job starts.
    """
    linux.set_process_name(_JOB)


def is_job(supervisor: Path) -> bool:
    """Return whether a process supervises a job, such as a command under `exec --job`.

    `supervisor` is the process's /proc directory. Raises OSError if the process has exited.
    """
    return (supervisor / "comm").read_bytes().strip() == _JOB.encode()


def programs_of(device: int, uid: int) -> Iterator[Program]:
    """Yield the running programs of a service.

    The service is identified by its `uid`, and by `device`, the device number of its tmpfs. A path
    would be unsafe, because another service could have taken it over.

    Each result has a pidfd, which refers to the right process even if the pid is reused.
    """
    for entry in _list_processes(uid):
        with suppress(OSError, LookupError), linux.closing(open_pidfd(int(entry.name))) as pidfd:
            found = _program(entry, pidfd, device, uid)
            if found is not None:
                yield found


def find_running(device: int, uid: int, last_found: Path | None) -> Path | None:
    """Return the /proc directory of any running program of a service, or None.

    `last_found` is the result of the previous call. If that program still runs, it is returned
    without a scan of /proc.
    """

    def is_program(process: Path) -> bool:
        with suppress(OSError, LookupError):
            return _is_program(process, read_status(process), device, uid)
        return False

    if last_found is not None and is_program(last_found):
        return last_found
    return next(filter(is_program, _list_processes(uid)), None)


def _list_processes(uid: int) -> list[Path]:
    """Return the /proc directories of the processes whose real uid is `uid`.

    This runs for every health check and on-change command, so for speed the status files are
    searched instead of parsed.
    """
    line = f"\nUid:\t{uid}\t".encode()
    found = []
    for entry in os.scandir("/proc"):
        if entry.name.isdigit():
            with suppress(OSError), io.FileIO(f"{entry.path}/status") as status:
                if line in status.read(io.DEFAULT_BUFFER_SIZE):
                    found.append(Path(entry))
    return found


def open_namespace(device: int, uid: int) -> int | None:
    """Return a file descriptor (pidfd) for entering the pid namespace of a service's program.

    The service is identified by its `uid`, and by `device`, the device number of its tmpfs. Returns
    None if no program of the service runs under `exec`. If several do, the oldest is chosen: it is
    usually the main application, and the later ones are tools.
    """
    first: tuple[int, int] | None = None
    for program in programs_of(device, uid):
        if program.own_namespace and (first is None or program.started < first[0]):
            if first is not None:
                os.close(first[1])
            first = program.started, os.dup(program.pidfd)
    return first[1] if first is not None else None


def _is_program(process: Path, facts: dict[str, list[str]], device: int, uid: int) -> bool:
    if facts["Uid"][0] != str(uid) or not _sees(process, device):
        return False
    parent = process.parent / facts["PPid"][0]
    if _has_own_namespace(facts):
        return not is_job(process.parent / read_status(parent)["PPid"][0])
    return len(facts["NSpid"]) <= 1 and not _sees(parent, device)


def _has_own_namespace(facts: dict[str, list[str]]) -> bool:
    return facts["NSpid"][1:][-1:] == [_FIRST_PID]


def _program(process: Path, pidfd: int, device: int, uid: int) -> Program | None:
    facts = read_status(process)
    if not _is_program(process, facts, device, uid):
        return None
    own_namespace = _has_own_namespace(facts)
    started = read_start_time(process)
    blocked = int(facts["SigBlk"][0], 16)
    blocks_all = blocked.bit_count() > signal.NSIG // 2
    masked = blocked & ~int(facts["SigCgt"][0], 16) if blocks_all else 0
    identity = f"{process.name}-{started}"
    return Program(pidfd, own_namespace, started, read_handled(process, facts), identity, masked)


def read_start_time(process: Path) -> int:
    """Return when a process in /proc started, in clock ticks since boot."""
    return int((process / "stat").read_bytes().rpartition(b")")[2].split()[_START_TIME])


def read_handled(process: Path, facts: dict[str, list[str]]) -> int:
    """Return a bit mask of the signals that a process catches, blocks or waits for.

    `process` is its /proc directory, and `facts` is its status file, as parsed by `read_status`.
    """
    for thread in (process / "task").iterdir():
        # The kernel shows no signal of sigwait(3) as blocked while a thread waits in it.
        with suppress(FileNotFoundError, ProcessLookupError):
            if (thread / "syscall").read_text().split()[0] == _SIGTIMEDWAIT:
                return ~0
    return int(facts["SigCgt"][0], 16) | int(facts["SigBlk"][0], 16)


def _sees(process: Path, device: int) -> bool:
    try:
        return (process / "root/run/secrets").stat().st_dev == device
    except FileNotFoundError:
        return False


def read_status(process: Path) -> dict[str, list[str]]:
    """Parse /proc/PID/status, and return the words of each field, keyed by field name.

    Undecodable bytes, which can occur in a process name, are replaced.
    """
    lines = (process / "status").read_text(errors="replace").splitlines()
    return {name: value.split() for name, _, value in (line.partition(":") for line in lines)}
