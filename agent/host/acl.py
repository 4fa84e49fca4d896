"""Reads and writes the POSIX access control list (ACL) of an open file.

An ACL gives rights to accounts other than the file's owner and group. Linux stores it in an
extended attribute, and updates it atomically with the file's mode.

An ACL can have a mask, which limits the rights of groups and named users. The mode's group bits
then show the mask, and `chmod` changes the mask.

Sources: acl(5), linux/posix_acl_xattr.h.
"""

import errno
import os
import struct
from typing import Final

OWNER: Final = 0x01
USER: Final = 0x02
OWNING_GROUP: Final = 0x04
GROUP: Final = 0x08
MASK: Final = 0x10
"""The tag of the ACL mask, which limits the rights of USER, OWNING_GROUP and GROUP entries.

An ACL with a USER or GROUP entry must have a mask entry.
"""
OTHERS: Final = 0x20
NO_ID: Final = 0xFFFFFFFF
"""The placeholder uid or gid in ACL entries that name no user or group."""

Entries = dict[tuple[int, int], int]
"""The entries of a POSIX ACL: maps (entry tag, uid or gid) to the rwx permission bits."""

_ATTRIBUTE: Final = "system.posix_acl_access"
_HEADER: Final = struct.pack("<I", 2)  # the format's version
_ENTRY: Final = struct.Struct("<HHI")


def from_mode(mode: int) -> Entries:
    """Return the ACL entries that are equivalent to the permission bits in `mode`.

    Storing these entries on a file removes the file's extended ACL.
    """
    return {
        (OWNER, NO_ID): mode >> 6 & 0o7,
        (OWNING_GROUP, NO_ID): mode >> 3 & 0o7,
        (OTHERS, NO_ID): mode & 0o7,
    }


def load(descriptor: int) -> Entries:
    """Return a file's ACL entries. For a file without an ACL, derive them from the mode."""
    try:
        packed = os.getxattr(descriptor, _ATTRIBUTE)[len(_HEADER) :]
    except OSError as error:
        if error.errno not in {errno.ENODATA, errno.EOPNOTSUPP}:
            raise
        return from_mode(os.fstat(descriptor).st_mode)
    return {(tag, account): bits for tag, bits, account in _ENTRY.iter_unpack(packed)}


def store(descriptor: int, entries: Entries) -> None:
    """Replace a file's ACL, which also updates the file's permission bits.

    Raises OSError on failure. EOPNOTSUPP means that the file system has no ACLs. EINVAL is caused
    by a missing mask entry, or by an id that is not mapped in this user namespace.
    """
    packed = (_ENTRY.pack(tag, bits, account) for (tag, account), bits in sorted(entries.items()))
    os.setxattr(descriptor, _ATTRIBUTE, _HEADER + b"".join(packed))
