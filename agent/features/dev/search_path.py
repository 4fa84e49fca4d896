"""Builds the PATH of a program in `strongroom dev`.

The program inherits the user's PATH, so that an active virtual environment keeps working. Standard
library only.
"""

import os
import stat
from contextlib import suppress
from pathlib import Path

from strongroom.agent.programs.final_program import DEFAULT_PATH, find_program
from strongroom.agent.programs.launch import Launch, complain
from strongroom.cluster.protocol import dev_paths
from strongroom.cluster.protocol.printable import printable


def build_path(launch: Launch, *, is_unisolated: bool) -> str:
    """Return the PATH for a service's program: the user's PATH, then the system directories.

    The user's directories are included only if the service's uid can access them. With
    `is_unisolated`, this check is skipped, because the program then runs as the user.
    """
    # Through the cluster's own link, `strongroom-agent get` would not look in the program's /run.
    links = Path(dev_paths.get_dev_directory(), dev_paths.PROGRAMS)
    directories = [name for name in os.get_exec_path() if Path(name) != links]
    if not is_unisolated:
        _warn_if_unreachable(launch)
        directories = [name for name in directories if _can_reach(launch, Path(name))]
    return ":".join(dict.fromkeys([*directories, *DEFAULT_PATH.split(":")]))


def _warn_if_unreachable(launch: Launch) -> None:
    """Warn if the service's uid cannot run the program that is found on the user's PATH.

    Without the warning, a system program with the same name could run instead, unnoticed.
    """
    name = launch.argv[0]
    if "/" in name or name == "strongroom-agent":
        return
    with suppress(FileNotFoundError):
        program = Path(find_program(name, os.environ))
        if not (_can_reach(launch, program.parent) and _can_reach(launch, program)):
            complain(
                f"skipping {printable(str(program))} on your PATH, which the service's uid may not "
                "run; move it, or start `strongroom dev` without root"
            )


def _can_reach(launch: Launch, path: Path) -> bool:
    resolved = Path(os.path.realpath(path))
    try:
        return all(_may_execute(launch, part.stat()) for part in (resolved, *resolved.parents))
    except OSError:
        return False


def _may_execute(launch: Launch, found: os.stat_result) -> bool:
    if found.st_uid == launch.uid:
        return bool(found.st_mode & stat.S_IXUSR)
    is_member = found.st_gid in (launch.gid, *launch.groups)
    return bool(found.st_mode & (stat.S_IXGRP if is_member else stat.S_IXOTH))
