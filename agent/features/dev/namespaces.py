"""Gives a program of `strongroom dev` its /run/secrets without changing the machine's /run.

Standard library only. Source: user_namespaces(7), mount_namespaces(7).
"""

import os
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

from strongroom.agent import linux

_CLONE_NEWUSER: Final = 0x10000000
_RUN: Final = Path("/run")
_REPLACED: Final = frozenset({"secrets", "strongroom"})


def succeeds_in_child(attempt: Callable[[], None]) -> bool:
    """Return whether a function raises nothing in a forked process; this one stays unchanged."""
    child = os.fork()
    if child == 0:
        code = 1
        try:
            attempt()
            code = 0
        finally:
            os._exit(code)
    return os.waitpid(child, 0)[1] == 0


def can_enter_user_namespace() -> bool:
    """Return whether `enter_user_namespace` works. Ubuntu refuses only its later steps."""
    return succeeds_in_child(enter_user_namespace)


def enter_user_namespace() -> None:
    """Enter a user and a mount namespace with the same uid and gid, and a private /run."""
    uid, gid = os.geteuid(), os.getegid()
    linux.unshare(_CLONE_NEWUSER | linux.CLONE_NEWNS)
    Path("/proc/self/setgroups").write_text("deny")
    Path("/proc/self/uid_map").write_text(f"{uid} {uid} 1")
    Path("/proc/self/gid_map").write_text(f"{gid} {gid} 1")
    make_run_private()


def make_run_private() -> None:
    """Cover /run with a tmpfs that has the same entries, except `secrets` and `strongroom`.

    Call it in a new mount namespace. Mount points that are created there end with the namespace.
    """
    with linux.opened(_RUN, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC) as covered:
        linux.mount("strongroom-run", str(_RUN), "tmpfs", os.ST_NOSUID | os.ST_NODEV, "mode=0755")
        for entry in Path(f"/proc/self/fd/{covered}").iterdir():
            if entry.name not in _REPLACED:
                with suppress(FileNotFoundError):  # it was removed meanwhile
                    bind(entry, _RUN / entry.name)


def bind(source: Path, target: Path) -> None:
    """Create `target` and show `source` there, with the mounts below it."""
    if source.is_symlink():
        target.symlink_to(source.readlink())
        return
    if source.is_dir():
        target.mkdir()
    else:
        target.touch()
    linux.mount(str(source), str(target), "", linux.MS_BIND | linux.MS_REC)
