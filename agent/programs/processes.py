"""Finds the running programs of a service by what the kernel says about them.

A program has the service's uid and sees the service's tmpfs at /run/secrets. `exec` started it, or
a unit of the node that binds the tmpfs there; then its first process counts. Programs that run
beside the service (`exec --job`, and the agent's own commands) are left out. Standard library only,
because `exec` uses it. Source: docs/how-to/services.md, proc_pid_status(5).
"""

import io
import os
import signal
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from strongroom.agent import linux
from strongroom.cluster.host.system_calls import open_pidfd

_FIRST_PID: Final = "2"
"""The program's pid in its namespace: `agent.programs.sandbox` forks it as pid 1's first child."""
_JOB: Final = "strongroom-job"
"""The name of a job's supervisor. Only root can change it."""
_SIGTIMEDWAIT: Final = {"x86_64": "128"}.get(os.uname().machine, "137")
"""The number of the system call rt_sigtimedwait."""
_START_TIME: Final = 19
"""The start time's place in /proc/PID/stat, after the name."""


class Program(NamedTuple):
    """A running program. `pidfd` is valid only until the iteration continues."""

    pidfd: int
    own_namespace: bool
    """Whether `exec` gave it a pid namespace."""
    started: int
    """The program's start time, in clock ticks since boot."""
    handled: int
    """The signals that it handles or waits for, as a mask."""
    identity: str
    """The pid and start time, as `identify` returns them."""
    masked: int
    """The signals in `handled` that count only because the program blocks all signals.

    Shells and the C library do that for a moment around each fork.
    """

    def handles(self, number: signal.Signals) -> bool:
        """Return whether a signal reaches the program's own code instead of ending it."""
        return bool(self.handled >> (number - 1) & 1)

    def surely_handles(self, number: signal.Signals) -> bool:
        """Like `handles`, but ignore signals that may be blocked only briefly during a fork."""
        return bool((self.handled & ~self.masked) >> (number - 1) & 1)


def identify(pid: int) -> str:
    """Return a name that no later process with this pid has; "" if the process has ended."""
    try:
        fields = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()
    except (FileNotFoundError, ProcessLookupError):
        return ""
    return "" if fields[0] == b"Z" else f"{pid}-{int(fields[_START_TIME])}"


def mark_as_job() -> None:
    """Mark this supervisor as a job, so that its program does not count as the service's.

    Call it as root, before the program starts.
    """
    Path("/proc/self/comm").write_text(_JOB)


def is_job(supervisor: Path) -> bool:
    """Return whether a process in /proc supervises a job. Raises OSError if it has ended."""
    return (supervisor / "comm").read_bytes().strip() == _JOB.encode()


def programs_of(device: int, uid: int) -> Iterator[Program]:
    """Yield the running programs of a service.

    `device`: the mount's device number, because its path may belong to another service by now. Each
    pidfd is opened before the checks, so a reused pid is never taken for a program.
    """
    for entry in _list_processes(uid):
        with suppress(OSError, LookupError), linux.closing(open_pidfd(int(entry.name))) as pidfd:
            found = _program(entry, pidfd, device, uid)
            if found is not None:
                yield found


def find_running(device: int, uid: int, last_found: Path | None) -> Path | None:
    """Return the /proc directory of one running program of a service, or None.

    `last_found`: the previous result. While that is a program, no other process is read.
    """

    def is_program(process: Path) -> bool:
        with suppress(OSError, LookupError):
            return _is_program(process, read_status(process), device, uid)
        return False

    if last_found is not None and is_program(last_found):
        return last_found
    return next(filter(is_program, _list_processes(uid)), None)


def _list_processes(uid: int) -> list[Path]:
    """Return the processes whose real uid is `uid`. It avoids parsing, as each command calls it."""
    line = f"\nUid:\t{uid}\t".encode()
    found = []
    for entry in os.scandir("/proc"):
        if entry.name.isdigit():
            with suppress(OSError), io.FileIO(f"{entry.path}/status") as status:
                if line in status.read(io.DEFAULT_BUFFER_SIZE):
                    found.append(Path(entry))
    return found


def open_namespace(device: int, uid: int) -> int | None:
    """Return a pidfd of the program that `exec` started first, or None if none runs.

    The first is the service's server: a second one is rarely more than a tool beside it.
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
    """Return the mask of the signals that a process catches, blocks or waits for."""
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
    """Return the fields of a process in /proc. Its name can have any bytes."""
    lines = (process / "status").read_text(errors="replace").splitlines()
    return {name: value.split() for name, _, value in (line.partition(":") for line in lines)}
