"""Sets the ACLs that decide who may enter the directories of a service's tmpfs.

A file can belong to a user or group other than the service's. That owner must be able to enter the
directory. Opening the directory to everyone would expose all files with mode 0444. So the directory
keeps mode 0750, and an ACL lists the additional owners. Source: docs/design/mounts.md#who-can-read.
"""

import errno
import os
import stat

from strongroom.agent.host import acl

CLOSED_MODE = 0o750
OPEN_MODE = 0o751
"""The mode for a directory that needs an ACL, on a tmpfs that does not support ACLs.

Every user can enter such a directory, but only its owner and group can list it.
"""

_ENTER = 0o1
_LIST_AND_ENTER = 0o5


def admit_owners(generation: int, service: tuple[int | None, int]) -> None:
    """Set a directory's ACL so that the owners and groups of its files can enter it.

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

    While a new set of files replaces the old set, the readers of both sets must be able to enter.

    Allowing only the entries that both ACLs share would lock out some readers. For example, one ACL
    may name a user, and the other only that user's group.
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
