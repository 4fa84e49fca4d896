"""Warns of a key or token that is written into a git checkout, where it is easily committed."""

import os
from pathlib import Path

from strongroom.cluster.client.output import warn


def warn_if_in_checkout(path: Path) -> None:
    """Warn if a file is in the working tree of a git repository."""
    for directory in path.resolve().parents:
        # Unlike `Path.exists`, this does not raise for a directory that cannot be entered.
        if os.path.lexists(directory / ".git"):
            warn(
                f"{path} is in the git checkout {directory}; move it out before you commit, "
                "because it gives access to the cluster or its backups"
            )
            return
