"""Shared definitions for `strongroom-agent exec`: launch settings, exit codes and error output."""

import os
import signal
import sys
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple, Protocol

from strongroom.agent.workload.call import MOUNT_POINTS
from strongroom.cluster.protocol.printable import fit_error

SECRETS_DIRECTORY, RUNTIME_DIRECTORY, PRIVATE_DIRECTORY = MOUNT_POINTS
FAILED_BEFORE_EXEC = OUTPUT_LOST = 125
CANNOT_EXECUTE = 126
PROGRAM_NOT_FOUND = 127
BROKEN_PIPE = 128 + signal.SIGPIPE


class Watch(Protocol):
    """A check that `strongroom-agent exec` repeats while a program runs.

    The check may terminate the program.
    """

    @property
    def period_s(self) -> float:
        """The interval between two runs of this periodic check, in seconds."""

    @property
    def is_idle(self) -> bool:
        """Whether `exec` can pause its periodic calls to `look`.

        The calls resume when `exec` receives a signal, or when a mount changes.
        """

    def look(self, child: int, /) -> None:
        """Run the periodic check once. `child` is the pid to signal to stop the program.

        SIGTERM stops the program gracefully, and SIGKILL stops it immediately.
        """

    def note_signal(self, number: int) -> None:
        """Inform this check that `strongroom-agent exec` has received the signal `number`."""

    def close(self) -> None:
        """Close this check's file descriptors. Also called in the child process after a fork."""


class Launch(NamedTuple):
    """The settings for running a service's program in a sandbox: command, user, files and more."""

    mount_path: Path
    """The host path of the tmpfs that contains the service's files."""
    workload_socket: Path
    """The host path of the socket on which the service can request secrets from the agent.

    The socket's whole directory is mounted into the sandbox, so that the program sees the new
    socket after the agent restarts.
    """
    uid: int
    gid: int
    argv: tuple[str, ...]
    hidden: tuple[Path, ...] = ()
    """Extra directories to hide from the program.

    The directories that contain other services' files and sockets are always hidden.
    """
    log_socket: Path | None = None
    """The socket that serves the last lines of the program's output, or None for no log."""
    environment: Mapping[str, str] | None = None
    """The program's environment.

    None means only PATH, HOME and the locale, because root's environment may contain credentials.
    """
    confirm: Callable[[], None] = lambda: None
    """A callback that checks, before the program starts, that the sandbox has the right files.

    While the sandbox was set up, the service could have been replaced by another with the same
    name. The callback raises an error in that case.
    """
    restrict: Callable[[], None] = lambda: None
    """A callback that sets the program's resource limits.

    It runs as root in the sandbox's pid 1.
    """
    prepare_run: Callable[[], None] = lambda: None
    """A callback that prepares /run in the new mount namespace, before mount points are created."""
    groups: tuple[int, ...] = ()
    """The program's supplementary group ids. The groups inherited from root are always dropped."""
    user_name: str = ""
    """The user name to give the service's uid in the sandbox. Empty if the uid has an account."""
    sockets: int = 0
    """The number of listening sockets that systemd passed for the program (sd_listen_fds(3)).

    Their file descriptors start at 3.
    """
    beside: int | None = None
    """A pidfd of the process whose pid namespace the command joins, or None for a new one.

    Joining the namespace lets an on-change command signal the service's program.
    """
    watches: tuple[Watch, ...] = ()
    """Extra checks to repeat while the program runs. The caller must close them afterwards.

    The check for a replaced tmpfs (`MountWatch`) is added automatically.
    """
    is_restartable: bool = False
    """Whether `exec` may start the program again after it has ended."""
    note_ready: Callable[[], None] = lambda: None
    """A callback, run in the supervising process, for when the program sends systemd `READY=1`."""
    read_variables: Callable[[Path], Mapping[bytes, bytes]] = lambda _directory: {}
    """A function that returns the secrets to pass to the program as environment variables.

    It is called after privileges are dropped, with the directory of the service's files.
    """
    is_job: bool = False
    """Whether the program is a one-off command (`--job`), as opposed to a server.

    A job is ended if its output cannot be written.
    """
    note_loss: Callable[[int], None] = lambda _code: None
    """A callback for reporting that some of the program's output was lost, as on a full disk.

    Its argument is the exit code that `exec` should use even if the program succeeds.
    """


def complain(message: str) -> None:
    """Print `message` to standard error with the prefix `strongroom-agent exec:`.

    Write errors are ignored.
    """
    with suppress(OSError):
        os.write(2, os.fsencode(fit_error(f"strongroom-agent exec: {message}", sys.stderr)))
