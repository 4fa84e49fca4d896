"""Temporarily lets a service open /dev/stdin when standard input is a named FIFO.

Access is granted by adding an entry to the FIFO's ACL. Changing the FIFO's group instead could lock
out the processes that write to it. Copying the data through a pipe would consume input that the
program never reads.

Standard library only. Source: docs/design/exec.md#standard-streams.
"""

import fcntl
import os
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from typing import Final

from strongroom.agent.host import acl
from strongroom.agent.programs.launch import Launch, complain

_READ, _ALL = 0o4, 0o7
_MASK: Final = (acl.MASK, acl.NO_ID)
_OWNING_GROUP: Final = (acl.OWNING_GROUP, acl.NO_ID)
_LOCK_TRIES, _LOCK_PAUSE_S = 100, 0.01


@contextmanager
def lent_for_reading(launch: Launch) -> Iterator[None]:
    """Let the service's uid open the FIFO behind /dev/stdin during the `with` block.

    If access cannot be granted, a warning with a workaround is printed.
    """
    with ExitStack() as loan:
        try:
            if not _find_rights(0, launch) & _READ:
                # Another `exec` may share the open file of standard input, and with it a lock.
                fifo = os.open("/proc/self/fd/0", os.O_RDONLY | os.O_NONBLOCK)
                loan.callback(os.close, fifo)
                if _add_entry(fifo, launch):
                    loan.callback(_remove_entry, fifo, launch.uid)
            can_open = bool(_find_rights(0, launch) & _READ)
        except OSError:
            can_open = False
        if not can_open:
            complain(
                "the program can read its input, but cannot open this FIFO as /dev/stdin; if it "
                "needs to, put `cat FIFO |` before the command instead of `< FIFO`"
            )
        yield


def _add_entry(fifo: int, launch: Launch) -> bool:
    """Add an ACL entry that lets the service's uid read `fifo`.

    Returns False, and changes nothing, if the uid already has an entry.
    """
    with _locked(fifo):
        entries = acl.load(fifo)
        if (acl.USER, launch.uid) in entries:
            return False
        rights = entries[acl.USER, launch.uid] = _find_rights(fifo, launch) | _READ
        # An existing mask stays: a wider one could give other accounts more rights.
        entries.setdefault(_MASK, entries[_OWNING_GROUP] | rights)
        acl.store(fifo, entries)
        return True


def _remove_entry(fifo: int, uid: int) -> None:
    """Remove the entry for `uid` from the ACL of `fifo`.

    Several services can read the same FIFO, each with its own entry. That is why this edits the
    current ACL instead of restoring a saved copy.
    """
    with suppress(OSError), _locked(fifo):
        entries = acl.load(fifo)
        entries.pop((acl.USER, uid), None)
        if not any(tag in {acl.USER, acl.GROUP} for tag, _ in entries):
            entries[_OWNING_GROUP] &= entries.pop(_MASK, _ALL)
        acl.store(fifo, entries)


def _find_rights(fifo: int, launch: Launch) -> int:
    """Return the rwx permission bits that the service has on `fifo`, as acl(5) defines them."""
    found, entries = os.fstat(fifo), acl.load(fifo)
    if found.st_uid == launch.uid:
        return entries[acl.OWNER, acl.NO_ID]
    mask = entries.get(_MASK, _ALL)
    if (acl.USER, launch.uid) in entries:
        return entries[acl.USER, launch.uid] & mask
    groups = {launch.gid, *launch.groups}
    matching = [entries[acl.GROUP, gid] for gid in groups if (acl.GROUP, gid) in entries]
    if found.st_gid in groups:
        matching.append(entries[_OWNING_GROUP])
    # Reading is the highest bit, so the greatest entry has it if any has.
    return max(matching) & mask if matching else entries[acl.OTHERS, acl.NO_ID]


@contextmanager
def _locked(fifo: int) -> Iterator[None]:
    """Lock `fifo` with flock(2), so that concurrent ACL updates do not overwrite each other.

    Any user of the FIFO could hold the lock forever. So after waiting about a second, the `with`
    block runs without the lock.
    """
    for _ in range(_LOCK_TRIES):
        with suppress(BlockingIOError):
            fcntl.flock(fifo, fcntl.LOCK_EX | fcntl.LOCK_NB)
            break
        time.sleep(_LOCK_PAUSE_S)
    try:
        yield
    finally:
        fcntl.flock(fifo, fcntl.LOCK_UN)
