"""Lets root access a user's files with that user's ids.

A symbolic link in their home directory then leads nowhere that they could not write themselves,
and new files belong to them.
"""

import os
import pwd
from _thread import RLock  # the lock of `threading`, whose import would slow every command
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from strongroom.cluster.protocol.errors import Conflict

_IDS_LOCK: Final = RLock()
"""All threads of a process share its ids."""


def find_caller() -> pwd.struct_passwd:
    """Return the account that called sudo or doas; without them, root."""
    name = os.environ.get("SUDO_USER") or os.environ.get("DOAS_USER") or "root"
    try:
        return pwd.getpwnam(name)
    except KeyError:
        raise Conflict(f"the calling user {name} has no account; unset SUDO_USER") from None


def find_home_owner(directory: Path) -> pwd.struct_passwd | None:
    """Return the user whose home contains a directory, so that root can write as that user.

    Returns None if this process is not root's, or the directory is in no user's home. Also returns
    None if root owns the directory, unless the path to it has a symbolic link.
    """
    if os.getuid() != 0:
        return None
    existing = [path for path in (directory, *directory.parents) if os.path.lexists(path)]
    for depth, path in enumerate(existing):
        with suppress(KeyError, OSError):
            user = pwd.getpwuid(path.stat().st_uid)
            if user.pw_uid != 0 and path.samefile(user.pw_dir):
                has_link = any(inner.is_symlink() for inner in existing[:depth])
                return user if has_link or existing[0].stat().st_uid != 0 else None
    return None


@contextmanager
def acting_as(user: pwd.struct_passwd) -> Iterator[None]:
    """Access files with a user's rights only. Raises Conflict if an access fails."""
    try:
        with using_ids_of(user):
            yield
    except OSError as error:
        raise Conflict(
            f"{user.pw_name} cannot write {error.filename} ({error.strerror}); correct that, then "
            "run the command again"
        ) from None


@contextmanager
def using_ids_of(user: pwd.struct_passwd | None) -> Iterator[None]:
    """Take a user's effective ids and groups for the block; None keeps the present ones."""
    with _IDS_LOCK:
        if user is None or os.geteuid() != 0:
            yield
            return
        groups, gid = os.getgroups(), os.getegid()
        os.initgroups(user.pw_name, user.pw_gid)
        os.setegid(user.pw_gid)
        os.seteuid(user.pw_uid)
        try:
            yield
        finally:
            os.seteuid(0)
            os.setegid(gid)
            os.setgroups(groups)
