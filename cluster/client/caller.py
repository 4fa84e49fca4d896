"""Lets root access a user's files with that user's uid and gids.

A symbolic link in the user's home directory then cannot trick root into writing a file that the
user cannot write. Also, new files are owned by the user.
"""

import os
import pwd
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from strongroom.cluster.protocol.errors import Conflict

_IDS_LOCK: Final = threading.RLock()
"""Serialises changes of the effective uid and gids, which all threads of a process share."""


def find_caller() -> pwd.struct_passwd:
    """Return the account of the user who ran sudo or doas, or root's if neither was used."""
    name = os.environ.get("SUDO_USER") or os.environ.get("DOAS_USER") or "root"
    try:
        return pwd.getpwnam(name)
    except KeyError:
        raise Conflict(f"the calling user {name} has no account; unset SUDO_USER") from None


def find_home_owner(directory: Path) -> pwd.struct_passwd | None:
    """Return the user whose home contains `directory`, so that root can write as that user.

    Returns None if there is no need to switch users, which is so in three cases:

    - This process does not run as root.
    - `directory` is not in an ordinary user's home.
    - `directory` is root's own, and no symbolic link in the home leads to it.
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
    """Run the block with the file permissions of `user`; convert an OSError to Conflict."""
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
    """Run the block with the effective uid, gid and groups of `user`, unless `user` is None."""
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
