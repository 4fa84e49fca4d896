"""Sets the ACLs that decide who may enter the directories of a service's tmpfs.

A service's file can be configured with a different owner or group, which then needs access to the
directory. Permission bits could grant that only by opening the directory to every user, which would
expose all files with mode 0444. So the directory keeps mode 0750, and an ACL lists the additional
users and groups. Source: docs/design/mounts.md#who-can-read.
"""

import errno
import os
import stat

from strongroom.agent import acl

CLOSED_MODE = 0o750
OPEN_MODE = 0o751
"""The fallback directory mode if tmpfs lacks ACLs. Every user may enter, but not list, it."""

_ENTER = 0o1
_LIST_AND_ENTER = 0o5


def admit_owners(generation: int, service: tuple[int | None, int]) -> None:
    """Let every user and group that owns a file in a directory enter that directory.

    `generation` is a file descriptor of the directory, which holds one set of a service's files.
    `service` is the service's own (uid, gid), which needs no ACL entry.
    """
    if os.fstat(generation).st_mode & stat.S_IROTH:
        return  # a volume for containers, whose users are unknown
    with os.scandir(generation) as listing:
        files = [file.stat(follow_symlinks=False) for file in listing if file.name[0] != "."]
    entries = acl.from_mode(CLOSED_MODE)
    for uid, gid in {(file.st_uid, file.st_gid) for file in files} - {service}:
        # A user's own entry overrides those of groups. With less, a member of the service's group
        # would lose the right to list and watch the directory.
        entries[acl.USER, uid] = entries[acl.MASK, acl.NO_ID] = _LIST_AND_ENTER
        entries[acl.GROUP, gid] = _ENTER
    _store(generation, entries)


def is_same(directory: int, generation: int) -> bool:
    """Return whether two directories, given as file descriptors, have the same ACL."""
    return acl.load(directory) == acl.load(generation)


def widen(directory: int, generation: int) -> None:
    """Extend the ACL of `directory` to everyone who may enter its subdirectory `generation`.

    This is used while a new set of files replaces the old set, so that the readers of both sets can
    enter. The result is the union of the two ACLs. Their intersection could lock out even a reader
    of both sets: one ACL may name the user, and the other only the user's group.
    """
    outer, inner = acl.load(directory), acl.load(generation)
    _store(directory, {key: outer.get(key, 0) | inner.get(key, 0) for key in outer | inner})


def copy(directory: int, generation: int) -> None:
    """Copy the ACL of the subdirectory `generation` to `directory` (both file descriptors)."""
    _store(directory, acl.load(generation))


def _store(directory: int, entries: acl.Entries) -> None:
    if entries == acl.load(directory):
        return  # a change would wake those who watch the directory
    try:
        acl.store(directory, entries)
    except OSError as error:
        if error.errno != errno.EOPNOTSUPP:
            raise
        mode = OPEN_MODE if (acl.MASK, acl.NO_ID) in entries else CLOSED_MODE
        os.fchmod(directory, mode | entries[acl.OTHERS, acl.NO_ID])
