"""Gives a service's uid a user name, a group and a home directory inside the program's sandbox.

Programs such as ssh and initdb refuse to run under a uid that has no account. So this module copies
/etc/passwd and /etc/group, and adds a line to each. It mounts the copies over the originals, in the
program's mount namespace only. Standard library only. Source: docs/design/exec.md.
"""

import os
from contextlib import suppress
from pathlib import Path
from typing import Final

from strongroom.agent.programs.confinement.mount_namespace import cover_file
from strongroom.agent.programs.launch import PRIVATE_DIRECTORY, Launch

_HOME: Final = Path(PRIVATE_DIRECTORY, "home")
_PASSWD: Final = Path("/etc/passwd")
_GROUP: Final = Path("/etc/group")
_NAME_FIELD: Final = 0
_ID_FIELD: Final = 2


def choose_user_name(service: str, uid: int) -> str:
    """Choose a user name for a service's `uid`. Return "" if the uid already has an account.

    The name is normally `service`. If a local user or group has that name, it is `strongroom-UID`.
    """
    accounts, groups = _read(_PASSWD), _read(_GROUP)
    if str(uid) in _column(accounts, _ID_FIELD):
        return ""
    taken = _column(accounts, _NAME_FIELD) | _column(groups, _NAME_FIELD)
    return f"strongroom-{uid}" if service in taken else service


class AccountEntries:
    """Maintains a service's entries in /etc/passwd and /etc/group inside the program's sandbox.

    The sandbox sees edited copies, mounted over the host's files. The kernel removes those mounts
    whenever a tool such as `useradd` replaces the host's files (mount_namespaces(7)). This class
    then mounts new copies.
    """

    period_s = 2.0
    is_idle = False

    def __init__(self, launch: Launch) -> None:
        """Create the service's home directory, and add its passwd and group entries.

        Call this as root in the program's mount namespace, after `PRIVATE_DIRECTORY` is mounted.
        """
        name, uid, gid = launch.user_name, launch.uid, launch.gid
        self._entries = {
            _PASSWD: (uid, f"{name}:*:{uid}:{gid}:{name}:{_choose_home(launch)}:/bin/sh\n"),
            _GROUP: (gid, f"{name}:*:{gid}:\n"),
        }
        _HOME.mkdir(mode=0o700)
        os.chown(_HOME, uid, gid)
        self._add_missing()

    def look(self, _child: int, /) -> None:
        """Put the service's entries back into /etc/passwd and /etc/group if they are missing.

        This can fail if the program has filled the sandbox's private tmpfs. Errors are ignored,
        because the method is called again periodically.
        """
        with suppress(OSError):
            self._add_missing()

    def note_signal(self, number: int) -> None:
        """Do nothing, because signals do not affect the service's passwd and group entries."""

    def close(self) -> None:
        """Do nothing, because the passwd and group entries disappear with the mount namespace."""

    def _add_missing(self) -> None:
        for original, (number, line) in self._entries.items():
            copy = Path(PRIVATE_DIRECTORY, original.name)
            if not original.exists() or (copy.exists() and copy.samefile(original)):
                continue
            text = _read(original)
            if str(number) not in _column(text, _ID_FIELD):
                copy.unlink(missing_ok=True)
                copy.write_bytes(os.fsencode(text.rstrip("\n") + "\n" + line))
                copy.chmod(original.stat().st_mode & 0o444)
                cover_file(original, copy)


def _choose_home(launch: Launch) -> str:
    """Return the home directory for the service's entry in /etc/passwd.

    This is the program's HOME variable if that is usable, and otherwise a private directory in the
    sandbox.
    """
    home = (launch.environment or {}).get("HOME", "/")
    is_usable = home.startswith("/") and home != "/" and not {":", "\n"} & set(home)
    return home if is_usable else str(_HOME)


def _read(file: Path) -> str:
    try:
        return os.fsdecode(file.read_bytes())
    except FileNotFoundError:
        return ""


def _column(text: str, index: int) -> set[str]:
    rows = (line.split(":") for line in text.split("\n"))
    return {row[index] for row in rows if len(row) > index}
