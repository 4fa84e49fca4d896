"""Finds the accounts and groups that use a uid or a gid on this machine.

Calls can be slow, because accounts may come from a directory service such as LDAP
(nsswitch.conf(5)). Only the standard library is imported, so that `strongroom-agent doctor` works
without dependencies. Source: passwd(5), group(5), subuid(5).
"""

import grp
import pwd
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

KINDS: Final = ("uid", "gid")
_PASSWD: Final = Path("/etc/passwd")
_PRIMARY_GID: Final = 3
_SUBORDINATE: Final = {"uid": Path("/etc/subuid"), "gid": Path("/etc/subgid")}


def owners_of(name: str, number: int) -> Iterator[str]:
    """Yield a description of each owner of a uid or gid, such as "the account postgres".

    `name` is the type of the id ("uid" or "gid"), and `number` is its value. The ranges in
    /etc/subuid and /etc/subgid count too.
    """
    with suppress(KeyError):
        if name == "uid":
            yield f"the account {pwd.getpwuid(number).pw_name}"
        else:
            yield f"the group {grp.getgrgid(number).gr_name}"
    if name == "gid":
        for words in _lines(_PASSWD):
            if words[_PRIMARY_GID : _PRIMARY_GID + 1] == [str(number)]:
                yield f"the group of the account {words[0]}"
    for owner, first, count in _subordinates(name):
        if first <= number < first + count:
            yield f"in the sub{name}s of {owner}"


def _subordinates(name: str) -> Iterator[tuple[str, int, int]]:
    """Yield each range of subuids or subgids: owner, first id, and count."""
    for words in _lines(_SUBORDINATE[name]):
        match words:
            case [owner, first, count] if first.isdecimal() and count.isdecimal():
                yield owner, int(first), int(count)


def _lines(file: Path) -> Iterator[list[str]]:
    try:
        lines = file.read_text(errors="replace").splitlines()
    except FileNotFoundError:
        return
    yield from (line.split(":") for line in lines)


def owners_within(first: int, last: int) -> Iterator[str]:
    """Describe each account, group or subordinate id range with an id from `first` to `last`.

    Accounts are missed if they come from a directory service that does not support enumeration.
    """
    for account in pwd.getpwall():
        if first <= account.pw_uid <= last:
            yield f"the account {account.pw_name} ({account.pw_uid})"
    for group in grp.getgrall():
        if first <= group.gr_gid <= last:
            yield f"the group {group.gr_name} ({group.gr_gid})"
    for name in KINDS:
        for owner, start, count in _subordinates(name):
            if start <= last and first < start + count:
                yield f"the sub{name}s of {owner} ({start}-{start + count - 1})"
