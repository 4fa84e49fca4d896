"""Signals `strongroom-agent exec` when a service's files may have changed, to avoid polling.

The notifications come from the kernel, so they do not depend on the agent. F_NOTIFY of fcntl(2) is
used instead of inotify for two reasons:

- Root is often limited to 128 inotify instances, and each `exec` process would need one.
- inotify needs a path, but `exec` can reach the files only through a file descriptor.

Standard library only. Source: docs/design/exec.md#idle-programs.
"""

import fcntl
import os
import signal
from pathlib import Path


class DirectoryEvents:
    """Asks the kernel to signal this process when the files in a service's tmpfs change.

    `mount` is the path of the tmpfs, relative to the directory descriptor `parent`.
    """

    def __init__(self, mount: Path, parent: int) -> None:
        # The mount is first, so that it reports a new generation while the old one is being opened.
        # On a full tmpfs, the agent erases files in the published generation itself.
        self._paths = (mount, mount / "..data")
        self._parent = parent
        self._directories: list[int] = []

    def subscribe(self) -> bool:
        """Ask the kernel to signal this process when the service's files next change.

        Returns False if that fails, in which case the caller must poll. Read the files after this
        call, so that no change is missed.

        The signal is SIGCHLD, because it is harmless and is never forwarded to the program.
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
        """Stop receiving signals about changes to the service's files."""
        while self._directories:
            os.close(self._directories.pop())
