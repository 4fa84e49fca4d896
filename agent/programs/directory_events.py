"""Wakes the supervisor when a service's files may have changed, so that it need not poll them.

The kernel reports the changes, so this works with any agent, and across its restarts. It uses
F_NOTIFY of fcntl(2), not inotify. All of root's processes often share 128 inotify instances, which
a node's supervisors would use up. And inotify needs a path, but the supervisor reaches the mount
only through a descriptor. Standard library only. Source: docs/design/exec.md#idle-programs.
"""

import fcntl
import os
import signal
from pathlib import Path


class DirectoryEvents:
    """A subscription to the mount at `mount`, a path below the descriptor `parent`."""

    def __init__(self, mount: Path, parent: int) -> None:
        # The mount is first, so that it reports a new generation while the old one is being opened.
        # On a full tmpfs, the agent erases files in the published generation itself.
        self._paths = (mount, mount / "..data")
        self._parent = parent
        self._directories: list[int] = []

    def subscribe(self) -> bool:
        """Request a signal at the next change; return False if the caller must poll instead.

        Read the files after this call, so that no change is missed in between.
        """
        self.close()
        changes = fcntl.DN_CREATE | fcntl.DN_DELETE | fcntl.DN_MODIFY | fcntl.DN_ATTRIB
        try:
            for path in self._paths:
                directory = os.open(path, os.O_RDONLY | os.O_DIRECTORY, dir_fd=self._parent)
                self._directories.append(directory)
                # SIGCHLD is never forwarded to the program, and does no harm between two runs.
                fcntl.fcntl(directory, fcntl.F_SETSIG, signal.SIGCHLD)
                fcntl.fcntl(directory, fcntl.F_NOTIFY, changes)
        except OSError:
            self.close()
            return False
        return True

    def close(self) -> None:
        """End the subscription, if there is one."""
        while self._directories:
            os.close(self._directories.pop())
