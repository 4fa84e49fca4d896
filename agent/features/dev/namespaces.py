"""Gives a program in `strongroom dev` a private /run/secrets without changing the host's /run.

Standard library only. Source: user_namespaces(7), mount_namespaces(7).
"""

import os
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

from strongroom.agent.host import linux
from strongroom.cluster.protocol.dumps import forbid_dumps

_CLONE_NEWUSER: Final = 0x10000000
_RUN: Final = Path("/run")
_REPLACED: Final = frozenset({"secrets", "strongroom"})


def succeeds_in_child(attempt: Callable[[], None]) -> bool:
    """Call `attempt` in a forked child process, and return whether it raised no exception."""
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
    """Return whether `enter_user_namespace` succeeds, by trying it in a child process.

    All of its steps must be tried, because Ubuntu lets a process create a user namespace but
    refuses the later steps.
    """
    return succeeds_in_child(enter_user_namespace)


def enter_user_namespace() -> None:
    """Enter new user and mount namespaces with a private /run, keeping the uid and gid."""
    uid, gid = os.geteuid(), os.getegid()
    linux.unshare(_CLONE_NEWUSER | linux.CLONE_NEWNS)
    linux.prctl(linux.PR_SET_DUMPABLE, 1)  # otherwise the next three files belong to root
    Path("/proc/self/setgroups").write_text("deny")
    Path("/proc/self/uid_map").write_text(f"{uid} {uid} 1")
    Path("/proc/self/gid_map").write_text(f"{gid} {gid} 1")
    forbid_dumps()
    make_run_private()


def make_run_private() -> None:
    """Give this process its own /run, in which new mount points do not affect the host.

    Call this in a new mount namespace. The private /run has the same contents as the host's, except
    that /run/secrets and /run/strongroom are absent.
    """
    with linux.opened(_RUN, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC) as covered:
        linux.mount("strongroom-run", str(_RUN), "tmpfs", os.ST_NOSUID | os.ST_NODEV, "mode=0755")
        for entry in Path(f"/proc/self/fd/{covered}").iterdir():
            if entry.name not in _REPLACED:
                with suppress(FileNotFoundError):  # it was removed meanwhile
                    bind(entry, _RUN / entry.name)


def bind(source: Path, target: Path) -> None:
    """Create `target`, and recursively bind-mount `source` on it. A symlink is copied instead."""
    if source.is_symlink():
        target.symlink_to(source.readlink())
        return
    if source.is_dir():
        target.mkdir()
    else:
        target.touch()
    linux.mount(str(source), str(target), "", linux.MS_BIND | linux.MS_REC)
