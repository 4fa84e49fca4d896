"""Starts child processes that die with their parent, and terminates leftover descendants."""

import os
import signal
import socket
import sys
import sysconfig
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from strongroom.cluster.features.dev import kernel
from strongroom.cluster.host.system import Clock
from strongroom.cluster.protocol.errors import NotFound

HOST: Final = "127.0.0.1"
COMMANDS: Final = ("strongroom", "strongroom-agent")
STOP_TIMEOUT_S: Final = 5.0
"""How long a program has between SIGTERM and SIGKILL."""
POLL_S: Final = 0.01


def python_command(module: str) -> list[str]:
    """Return the command line that runs `module` with the current Python interpreter."""
    # -P: a directory named `strongroom` in the current one must not be imported instead.
    return [sys.executable, "-I" if sys.flags.isolated else "-P", "-m", module]


def find_programs() -> Path:
    """Return the directory in which `strongroom` and `strongroom-agent` are installed."""
    started = Path(sys.argv[0]).resolve()
    places = [started.parent] if started.name in COMMANDS else []
    places += [Path(sys.executable).parent, Path(sysconfig.get_path("scripts"))]
    places.append(Path(sysconfig.get_path("scripts", sysconfig.get_preferred_scheme("user"))))
    for place in places:
        if all(os.access(place / name, os.X_OK) for name in COMMANDS):
            return place
    raise NotFound(
        f"the commands {' and '.join(COMMANDS)} are not installed for {sys.executable}; install "
        "the package with pip"
    )


def reserve_port() -> socket.socket:
    """Reserve a free loopback port for a manager, and return the socket that occupies it.

    The socket is bound, but does not listen. While it is open, the kernel assigns the port to
    nobody else. The manager can still bind the port, because both sockets set SO_REUSEADDR. Source:
    socket(7).
    """
    reserved = socket.socket()
    reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    reserved.bind((HOST, 0))
    return reserved


def prepare_child() -> Callable[[], None]:
    """Return a `preexec_fn` that unblocks all signals, and kills the child when its parent ends."""
    parent = os.getpid()

    def prepare() -> None:
        kernel.set_parent_death_signal(signal.SIGKILL)
        if os.getppid() != parent:
            os._exit(1)
        signal.pthread_sigmask(signal.SIG_SETMASK, ())

    return prepare


def end_descendants() -> None:
    """Terminate the processes that this process started, directly or indirectly.

    Daemons that have detached with `setsid`, such as tmux, keep running, as they do when a terminal
    closes. Strongroom's own commands are terminated even if detached, because `strongroom-agent
    exec` keeps a service's secret files available.
    """
    clock = Clock()
    deadline_s = clock.monotonic_s() + STOP_TIMEOUT_S
    terminated: set[int] = set()
    while remaining := list(_find_descendants()):
        late_s = clock.monotonic_s() - deadline_s
        if late_s > STOP_TIMEOUT_S:
            break
        for pid in remaining:
            with suppress(ProcessLookupError, PermissionError):
                if late_s > 0:
                    os.kill(pid, signal.SIGKILL)
                elif pid not in terminated:
                    terminated.add(pid)
                    for number in (signal.SIGTERM, signal.SIGHUP, signal.SIGCONT):
                        os.kill(pid, number)
        time.sleep(POLL_S)
    with suppress(ChildProcessError):
        while os.waitpid(-1, os.WNOHANG)[0]:
            pass


def _find_descendants() -> Iterator[int]:
    """Yield the pid of each process that `end_descendants` should terminate.

    Processes that this user is not allowed to signal are skipped.
    """
    children: dict[int, list[tuple[int, int]]] = {}
    for entry in Path("/proc").iterdir():
        if entry.name.isdigit():
            with suppress(OSError, ValueError):  # it ended meanwhile
                state, parent, _, session = (
                    (entry / "stat").read_bytes().rpartition(b")")[2].split()[:4]
                )
                if state != b"Z":
                    children.setdefault(int(parent), []).append((int(entry.name), int(session)))
    waiting = list(children.get(os.getpid(), ()))
    while waiting:
        pid, session_id = waiting.pop()
        waiting += children.pop(pid, ())
        with suppress(OSError):
            if session_id == os.getsid(0) or _is_own_command(pid):
                os.kill(pid, 0)
                yield pid


def _is_own_command(pid: int) -> bool:
    words = os.fsdecode(Path(f"/proc/{pid}/cmdline").read_bytes()).split("\0")
    return Path(words[0]).name.startswith("python") and any(
        Path(word).name in COMMANDS or word.startswith("strongroom.") for word in words[1:4]
    )
