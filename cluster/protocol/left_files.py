"""Warns when a machine joins as a new node but still has secret files from an earlier join."""

import os
from contextlib import suppress
from pathlib import Path

from strongroom.cluster.protocol.errors import REVERTED_PAGE


def describe_left_files(mount_root: Path) -> str:
    """Return a warning about secret files that an earlier agent left in `mount_root`.

    The warning names the services, and says that the new agent may delete their files. Returns ""
    if there are no such files, or if the directory cannot be read.
    """
    names: list[str] = []
    with suppress(OSError):
        names = sorted(
            path.name for path in mount_root.iterdir() if os.path.lexists(path / "..data")
        )
    if not names:
        return ""
    return (
        f"this machine still has files of {', '.join(names)}; its agent deletes those that the "
        "cluster does not assign to the new node; if they may be newer than a manager's snapshot "
        f"or backup, save them before the agent starts: see {REVERTED_PAGE}"
    )
