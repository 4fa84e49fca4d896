"""Describes a program for `agent.programs.sandbox` to run, and reports failures of `exec`."""

import os
import signal
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple, Protocol

from strongroom.agent.workload.call import MOUNT_POINTS

SECRETS_DIRECTORY, RUNTIME_DIRECTORY, PRIVATE_DIRECTORY = MOUNT_POINTS
FAILED_BEFORE_EXEC = OUTPUT_LOST = 125
CANNOT_EXECUTE = 126
PROGRAM_NOT_FOUND = 127
BROKEN_PIPE = 128 + signal.SIGPIPE


class Watch(Protocol):
    """A periodic check in the supervisor, which may end the program."""

    @property
    def period_s(self) -> float:
        """The time between two calls of `look`."""

    @property
    def is_idle(self) -> bool:
        """Whether the next `look` can wait until a signal arrives or a mount changes."""

    def look(self, child: int, /) -> None:
        """Check once. SIGTERM to `child` stops the program gracefully, and SIGKILL at once."""

    def note_signal(self, number: int) -> None:
        """Learn of a signal that the supervisor has received."""

    def close(self) -> None:
        """Close all descriptors. The supervisor's child calls this for its copy."""


class Launch(NamedTuple):
    """The program to run, and what it can access."""

    mount_path: Path
    """The service's attached mount."""
    workload_socket: Path
    """The service's socket. Its directory is mounted, so a restarted agent's socket appears."""
    uid: int
    gid: int
    argv: tuple[str, ...]
    hidden: tuple[Path, ...] = ()
    """Directories to cover in addition to the parents of the mount and the socket."""
    log_socket: Path | None = None
    """The socket that serves the last lines of the program's output, or None for no log."""
    environment: Mapping[str, str] | None = None
    """The program's environment.

    None means only PATH, HOME and the locale, because root's environment may contain credentials.
    """
    confirm: Callable[[], None] = lambda: None
    """Called when the mounts are open and before anything runs; raises if they may belong to
    another service.
    """
    restrict: Callable[[], None] = lambda: None
    """Called as root in the program's pid 1, to set limits for it and its children."""
    prepare_run: Callable[[], None] = lambda: None
    """Called in the new mount namespace, before the mount points in /run are created."""
    groups: tuple[int, ...] = ()
    """Supplementary groups; root's own are always dropped."""
    user_name: str = ""
    """The user name to create for the uid; "" if the uid has an account already."""
    sockets: int = 0
    """The number of listening sockets, from descriptor 3 on, that the program gets
    (sd_listen_fds(3))."""
    beside: int | None = None
    """A pidfd of the program whose pid namespace is shared; None: a new namespace."""
    watches: tuple[Watch, ...] = ()
    """Periodic checks to run besides the one on the mount. The caller closes them."""
    is_restartable: bool = False
    """Whether `exec` may start the program again after it has ended."""
    note_ready: Callable[[], None] = lambda: None
    """Called in the supervisor when the program tells systemd that it is ready."""
    read_variables: Callable[[Path], Mapping[bytes, bytes]] = lambda _directory: {}
    """Called without privileges, with the directory of the files; returns the secret variables."""
    is_job: bool = False
    """Whether the program ends when its output cannot be delivered."""
    note_loss: Callable[[int], None] = lambda _code: None
    """Called after a run that lost output, with the exit code that must replace a success."""


def complain(message: str) -> None:
    """Print a message of `exec` on standard error, if that is open."""
    with suppress(OSError):
        os.write(2, os.fsencode(f"strongroom-agent exec: {message}\n"))
