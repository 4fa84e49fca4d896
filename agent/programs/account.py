"""Gives a service's uid a name, a group and a home, in the program's mount namespace only.

ssh, initdb and others refuse to run without them. Copies of /etc/passwd and /etc/group with one
more line are mounted over the originals. Standard library only. Source: docs/design/exec.md.
"""

import os
from contextlib import suppress
from pathlib import Path
from typing import Final

from strongroom.agent.programs.launch import PRIVATE_DIRECTORY, Launch
from strongroom.agent.programs.mount_namespace import cover_file

_HOME: Final = Path(PRIVATE_DIRECTORY, "home")
_PASSWD: Final = Path("/etc/passwd")
_GROUP: Final = Path("/etc/group")
_NAME_FIELD: Final = 0
_ID_FIELD: Final = 2


def choose_user_name(service: str, uid: int) -> str:
    """Return a name that no local account or group has, or "" if the uid has an account."""
    accounts, groups = _read(_PASSWD), _read(_GROUP)
    if str(uid) in _column(accounts, _ID_FIELD):
        return ""
    taken = _column(accounts, _NAME_FIELD) | _column(groups, _NAME_FIELD)
    return f"strongroom-{uid}" if service in taken else service


class AccountEntries:
    """Adds a service's passwd and group entries, and again after `useradd` replaces those files.

    The kernel then removes the mounts on those files in all namespaces (mount_namespaces(7)).
    """

    period_s = 2.0
    is_idle = False

    def __init__(self, launch: Launch) -> None:
        """Call it as root in the program's namespace, with the private directory in place."""
        name, uid, gid = launch.user_name, launch.uid, launch.gid
        self._entries = {
            _PASSWD: (uid, f"{name}:*:{uid}:{gid}:{name}:{_choose_home(launch)}:/bin/sh\n"),
            _GROUP: (gid, f"{name}:*:{gid}:\n"),
        }
        _HOME.mkdir(mode=0o700)
        os.chown(_HOME, uid, gid)
        self._add_missing()

    def look(self, _child: int, /) -> None:
        """Add the entries again if they are missing. This fails while the home tmpfs is full."""
        with suppress(OSError):
            self._add_missing()

    def note_signal(self, number: int) -> None:
        """Do nothing: no signal changes the entries."""

    def close(self) -> None:
        """Do nothing: the entries end with the namespace."""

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
    """Return the operator's HOME if it is valid in /etc/passwd, else the private home."""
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
