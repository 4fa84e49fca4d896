"""Who may enter the directories of a kernel mount: the service, and the owners of its files.

A reference can give its file another owner or group, which must then be able to reach it. A mode
can only open the directory to every account, and with it each file of mode 0444. So the directory
keeps mode 0750, and its ACL names those accounts. Source: docs/design/mounts.md#who-can-read.
"""

import errno
import os
import stat

from strongroom.agent import acl

CLOSED_MODE = 0o750
OPEN_MODE = 0o751
"""The directory mode on a tmpfs without ACLs. It lets every account open files by name."""

_ENTER = 0o1
_LIST_AND_ENTER = 0o5


def admit_owners(generation: int, service: tuple[int | None, int]) -> None:
    """Let the owners and groups of a generation's files enter its directory.

    `service`: the service's uid and gid.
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
    """Return whether a directory admits exactly the accounts that may enter a generation."""
    return acl.load(directory) == acl.load(generation)


def widen(directory: int, generation: int) -> None:
    """Extend a directory's ACL by the accounts that may enter a generation.

    The entries that both have would not do: one may admit an account as a user and the other by a
    group, and the agent does not know who is in a group.
    """
    outer, inner = acl.load(directory), acl.load(generation)
    _store(directory, {key: outer.get(key, 0) | inner.get(key, 0) for key in outer | inner})


def copy(directory: int, generation: int) -> None:
    """Replace a directory's ACL with that of a generation."""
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
