"""Triggers inotify events so that programs notice when a secret file has been replaced.

An inotify watch is attached to an inode (inotify(7)). Replacing a file does not modify the old
inode, so the agent must trigger the events there itself.

A program can reach a file by its name or through the `..data` symlink. These two paths cannot
switch at the same instant. A program that reacts to the first event could therefore read the old
value. It could then miss the next event while it renews its watch. So the agent triggers one more
event a little later, called a *reminder*. Source: docs/design/mounts.md#replacing.
"""

import os
import resource
import stat
from collections.abc import Iterable
from contextlib import suppress

from strongroom.agent.host import linux
from strongroom.agent.mounts.erasing import open_at_once

REMINDER_S = 2.0
"""The delay before an inotify event for a changed file is repeated.

The delay gives the watching program time to renew its inotify watch.
"""


class Watchers:
    """Notifies programs that watch a service's files with inotify when a file is replaced.

    `directory` is a file descriptor of the service's tmpfs.
    """

    def __init__(self, directory: int) -> None:
        self._directory = directory
        self._due_s: dict[str, float | None] = {}
        """For each file path, when to repeat its inotify event. None until `remind` sets a time."""
        self._erased: dict[str, int] = {}
        """O_PATH descriptors of deleted files that still need an inotify event, keyed by path."""

    def wake(self, superseded: str, targets: Iterable[str]) -> None:
        """Trigger inotify events on replaced files, now and again after `REMINDER_S` seconds.

        `targets` are the files' names. `superseded` is the subdirectory that holds the old copies.
        """
        for target in targets:
            path = f"{superseded}/{target}"
            # A program may watch either file by then.
            self._due_s[path] = self._due_s[target] = None
            with suppress(OSError):  # the new set is published in any case
                self._write_nothing(path)

    def remind(self, now_s: float) -> bool:
        """Trigger the delayed inotify events (IN_ATTRIB) that are due; return whether any were."""
        if not self._due_s:
            return False
        due_s = {path: at_s or now_s + REMINDER_S for path, at_s in self._due_s.items()}
        self._due_s = {path: at_s for path, at_s in due_s.items() if at_s > now_s}
        paths = sorted(due_s.keys() - self._due_s.keys())
        for path in paths:
            self._touch(path)
        return bool(paths)

    def hold(self, path: str) -> None:
        """Keep a file open while it is deleted, so that its reminder event can still be sent.

        Without that event, a program could keep watching the deleted file, and miss later changes.
        """
        if path in self._due_s and path not in self._erased:
            file = os.open(path, os.O_PATH | os.O_NOFOLLOW, dir_fd=self._directory)
            self._erased[path] = file
            if file > resource.getrlimit(resource.RLIMIT_NOFILE)[0] // 2:
                self.release()  # the erasing needs descriptors too

    def release(self) -> None:
        """Send the pending inotify events for deleted files now, and close those files.

        Closing the files frees their inodes in the tmpfs.
        """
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
        """Trigger inotify's IN_ATTRIB, IN_MODIFY and IN_CLOSE_WRITE without changing the file.

        The file is truncated to its current size.
        """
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
