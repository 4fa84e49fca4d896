"""Causes the inotify events by which programs notice that a file has changed.

A watch on a file stays on the file of one generation (inotify(7)), which no rename modifies. So the
agent *wakes* its watchers after each change.

That is not enough. A file's name and `..data` cannot be replaced in one step, so the first event
comes while one of them still leads to the old value. A program that reads at that moment, and is
not watching when the other events follow, would keep that value. So the agent *reminds* it once.
Source: docs/design/mounts.md#replacing.
"""

import os
import resource
import stat
from collections.abc import Iterable
from contextlib import suppress

from strongroom.agent import linux
from strongroom.agent.mounts.erasing import open_at_once

REMINDER_S = 2.0
"""The delay of the second event, which gives a program time to renew its watch."""


class Watchers:
    """Triggers inotify events for the files below `directory`, which is a descriptor."""

    def __init__(self, directory: int) -> None:
        self._directory = directory
        self._due_s: dict[str, float | None] = {}
        """By path: when its reminder is due; None until `remind` has seen it."""
        self._erased: dict[str, int] = {}
        """By former path: O_PATH descriptors of files that were erased before their reminder."""

    def wake(self, superseded: str, targets: Iterable[str]) -> None:
        """Trigger events on the replaced files of a generation, and schedule their reminders."""
        for target in targets:
            path = f"{superseded}/{target}"
            # A program may watch either file by then.
            self._due_s[path] = self._due_s[target] = None
            with suppress(OSError):  # the new set is published in any case
                self._write_nothing(path)

    def remind(self, now_s: float) -> bool:
        """Cause IN_ATTRIB on the files whose reminder is due; return whether there were any."""
        due_s = {path: at_s or now_s + REMINDER_S for path, at_s in self._due_s.items()}
        self._due_s = {path: at_s for path, at_s in due_s.items() if at_s > now_s}
        paths = sorted(due_s.keys() - self._due_s.keys())
        for path in paths:
            self._touch(path)
        return bool(paths)

    def hold(self, path: str) -> None:
        """Open a file that is about to be erased, so that its reminder can still be sent.

        A watcher that stayed on the erased file would miss later changes.
        """
        if path in self._due_s and path not in self._erased:
            file = os.open(path, os.O_PATH | os.O_NOFOLLOW, dir_fd=self._directory)
            self._erased[path] = file
            if file > resource.getrlimit(resource.RLIMIT_NOFILE)[0] // 2:
                self.release()  # the erasing needs descriptors too

    def release(self) -> None:
        """Send the reminders for erased files now, which frees their inodes."""
        for path in tuple(self._erased):
            self._touch(path)

    def _touch(self, path: str) -> None:
        erased = self._erased.pop(path, None)
        if erased is not None:
            path = f"/proc/self/fd/{erased}"
        with suppress(OSError):  # the file is gone
            # The time of modification stays: the socket reports it, and `exec` compares it.
            # chokidar ignores an event if the time of access is later.
            modified_ns = os.stat(path, dir_fd=self._directory).st_mtime_ns
            os.utime(path, ns=(modified_ns, modified_ns), dir_fd=self._directory)
        if erased is not None:
            os.close(erased)

    def _write_nothing(self, path: str) -> None:
        """Cause IN_ATTRIB, IN_MODIFY and IN_CLOSE_WRITE, by truncating a file to its own size."""
        here = self._directory
        status = os.lstat(path, dir_fd=here)
        if not stat.S_ISREG(status.st_mode):
            return  # chmod would follow a symlink
        os.chmod(path, status.st_mode | stat.S_IWUSR, dir_fd=here)
        try:
            with linux.closing(open_at_once(path, os.O_WRONLY, dir_fd=here)) as fd:
                os.ftruncate(fd, status.st_size)
        finally:
            os.chmod(path, status.st_mode, dir_fd=here)
