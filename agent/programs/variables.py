"""Turns a service's files into environment variables, for `exec --secrets-as-env`.

The files are read only after privileges have been dropped. So file permissions still apply, and a
secret named LD_PRELOAD cannot affect a privileged process.

An environment variable cannot be wiped, so the program is terminated when a file's lease expires. A
check at startup would not be enough, because a secret can get a lease later.

`agent.mounts.generations` describes the layout of a service's files. Standard library only.
"""

import os
import signal
from collections.abc import Callable, Collection, Mapping
from contextlib import closing, suppress
from pathlib import Path
from typing import Final

from strongroom.agent.host.directory_events import DirectoryEvents
from strongroom.agent.programs.launch import Launch, complain
from strongroom.agent.programs.mount_watch import REPLACED

_CURRENT: Final = "..data"
_INCOMPLETE: Final = "..incomplete"
_VARIABLE_PAGES: Final = 32
"""The maximum size of one environment variable, in pages (MAX_ARG_STRLEN in execve(2)).

The size includes `NAME=` and the terminating NUL.
"""
_GRACE_S: Final = 5.0


def run_with_variables(
    launch: Launch, overridden: Collection[str], run: Callable[[Launch], int]
) -> int:
    """Run a program with its secret files as environment variables; return its exit code.

    `run` is the function that runs the program. `overridden` names the variables that the user set
    with `--env`, which take priority over the files.
    """
    with closing(WipeWatch(launch.mount_path)) as watch:
        code = run(
            launch._replace(
                read_variables=lambda directory: read_variables(directory, overridden),
                watches=(*launch.watches, watch),
            )
        )
        return REPLACED if watch.has_terminated_program else code


class WipeWatch:
    """Terminates a program when its service's files are wiped, as when a lease expires."""

    period_s = 0.5

    def __init__(self, mount: Path) -> None:
        self._mount = Path(mount.name)
        # Paths below this descriptor lead through the namespace in which it was opened.
        self._parent = os.open(mount.parent, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
        self._events = DirectoryEvents(self._mount, self._parent)
        self.is_idle = False
        self._grace_left_s = _GRACE_S
        self.has_terminated_program = False

    def look(self, child: int) -> None:
        """Send SIGTERM to `child` if files were wiped, and SIGKILL after the grace period."""
        is_subscribed = self._events.subscribe()
        with suppress(ProcessLookupError):
            if self.has_terminated_program:
                self._grace_left_s -= self.period_s
                if self._grace_left_s <= 0:
                    os.kill(child, signal.SIGKILL)
            elif not _has_all_files(self._mount, self._parent):
                self.has_terminated_program = True
                os.kill(child, signal.SIGTERM)
                complain(
                    "ending the program, because files that it has as variables were wiped; see "
                    f"`strongroom service ps {self._mount.name}`"
                )
        self.is_idle = is_subscribed and not self.has_terminated_program

    def note_signal(self, number: int) -> None:
        """Do nothing, because this watch does not depend on the signals that `exec` receives."""

    def close(self) -> None:
        """Close the watch's file descriptors."""
        self._events.close()
        os.close(self._parent)


def variable_name(target: str) -> str:
    """Return the name of the environment variable for the file named `target`.

    A name with hyphens or dots is converted: `db-password` becomes `DB_PASSWORD`. Any other name,
    such as `http_proxy`, is unchanged.
    """
    name = target.replace("-", "_").replace(".", "_")
    return name if name == target else name.upper()


def _has_all_files(directory: Path, parent: int | None = None) -> bool:
    """Return whether a service's files have been written to `directory`, and none is missing.

    A file goes missing when its lease expires, for example. If `parent` is given, `directory` is
    relative to that file descriptor.
    """
    current = directory / _CURRENT
    is_published = os.access(current, os.F_OK, dir_fd=parent, follow_symlinks=False)
    return is_published and not os.access(current / _INCOMPLETE, os.F_OK, dir_fd=parent)


def read_variables(directory: Path, overridden: Collection[str] = ()) -> dict[bytes, bytes]:
    """Read a consistent set of a service's files, and return them as environment variables.

    The variables named in `overridden` are skipped. Raises ValueError if a file cannot become a
    variable. The error message never includes the file's content.
    """
    while True:
        generation = (directory / _CURRENT).resolve()
        if not _has_all_files(directory):
            raise ValueError("the service lost files a moment ago; see `strongroom service ps`")
        # A generation is erased only after it was superseded. So what was read counts, as a value
        # or as an error, only if the generation is still the current one.
        try:
            targets = _list_targets(generation, overridden)
            variables = {name.encode(): _read_value(path, name) for name, path in targets.items()}
        except (OSError, ValueError):
            if (directory / _CURRENT).resolve() == generation:
                raise
        else:
            if (directory / _CURRENT).resolve() == generation:
                return variables


def _list_targets(generation: Path, overridden: Collection[str]) -> Mapping[str, Path]:
    """Return {environment variable name: path} for the files in the directory `generation`.

    Variables named in `overridden` are skipped with a warning. Raises ValueError if two files would
    set the same variable.
    """
    targets: dict[str, Path] = {}
    for path in sorted(generation.iterdir()):
        name = variable_name(path.name)
        if path.name.startswith("."):
            continue
        if name in overridden:
            complain(f"the variable {name} comes from --env, not from the file {path.name}")
            continue
        if name in targets:
            raise ValueError(
                f"the files {targets[name].name} and {path.name} would both set the variable "
                f"{name}; remove one from the service, or give it another target"
            )
        targets[name] = path
    return targets


def _read_value(path: Path, name: str) -> bytes:
    next_step = f"to pass it only as a file, add --env {name}="
    try:
        value = path.read_bytes()
    except PermissionError:
        raise ValueError(
            f"the service may not read the file {path.name}; change its owner or mode, or leave it "
            f"out with --env {name}="
        ) from None
    if b"\0" in value:
        raise ValueError(
            f"the file {path.name} contains a NUL byte, which no variable can hold; {next_step}"
        )
    limit = _VARIABLE_PAGES * os.sysconf("SC_PAGE_SIZE") - len(f"{name}=\0")
    if len(value) > limit:
        raise ValueError(
            f"the file {path.name} is too large for a variable (at most {limit:,} bytes); "
            + next_step
        )
    return value
