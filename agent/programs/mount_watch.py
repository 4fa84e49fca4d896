"""Terminates a program when its service's tmpfs has been replaced by a new mount.

The agent creates a new mount when a service leaves the node and comes back, or changes its uid or
gid. A running program still sees the old mount, which stays empty for ever. So the program is
terminated, and a service manager such as systemd starts it again. Source: docs/how-to/services.md.
"""

import os
import signal
from contextlib import suppress
from pathlib import Path
from typing import Final

from strongroom.agent.programs.launch import complain

REPLACED: Final = 75
"""The exit code of `exec` after the service's mount was replaced.

This is EX_TEMPFAIL ("try again") of sysexits.h. It is not 0, so that systemd restarts a unit with
`Restart=on-failure`.
"""
_LOOKS_UNTIL_KILLED: Final = 45


class MountWatch:
    """Terminates a program when its service's mount is replaced.

    Create the watch before this process enters a new mount namespace.
    """

    period_s = 2.0
    is_idle = False

    def __init__(self, path: Path) -> None:
        self._name = path.name
        # Paths below this descriptor lead through the namespace in which it was opened.
        self._parent = os.open(path.parent, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
        # A unit's own namespace would lose its mounts when this process, its only one, leaves it.
        self._namespace = os.open("/proc/self/ns/mnt", os.O_RDONLY | os.O_CLOEXEC)
        self.mount_table = os.open("/proc/self/mountinfo", os.O_RDONLY | os.O_CLOEXEC)
        """A file descriptor that reports POLLPRI when a mount is added or removed.

        It refers to the mount namespace in which the watch was created.
        """
        self._known = {path.stat().st_dev, os.fstat(self._parent).st_dev}
        self._looks = 0
        """The number of polls since the program was sent SIGTERM, or 0 before that.

        When the count gets too high, the program is sent SIGKILL.
        """

    @property
    def has_terminated_program(self) -> bool:
        """Whether this watch has sent SIGTERM to the program."""
        return self._looks > 0

    def look(self, child: int) -> None:
        """Send SIGTERM to `child` if its service has a new mount, and SIGKILL 90 s later."""
        if not self._looks and not self._is_replaced():
            return
        self._looks += 1
        with suppress(ProcessLookupError):
            if self._looks == 1:
                complain("the service's files are in a new mount; start the program again")
                os.kill(child, signal.SIGTERM)
            elif self._looks > _LOOKS_UNTIL_KILLED:
                os.kill(child, signal.SIGKILL)

    def note_signal(self, number: int) -> None:
        """Do nothing, because this watch does not depend on the signals that `exec` receives."""

    def close(self) -> None:
        """Close the watch's file descriptors."""
        os.close(self._parent)
        os.close(self._namespace)
        os.close(self.mount_table)

    def _is_replaced(self) -> bool:
        """Return whether a new file system is mounted at the service's directory.

        Return False if nothing is mounted there, as on a drained node.
        """
        try:
            return os.stat(self._name, dir_fd=self._parent).st_dev not in self._known
        except OSError:
            return False
