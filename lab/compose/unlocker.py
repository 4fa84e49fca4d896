"""Unlocks the small cluster's manager whenever it starts, using the unlock key in FILE.

    unlocker.py UID:GID FILE

The manager is exposed to attack, since it runs hooks and has network access. So it must not see the
directory of FILE. This program reads FILE in a separate container
(packaging/small-cluster/unlock.yml). It sends the key over the admin socket, as `strongroom unlock`
does, and never saves it.

FILE may be missing at first, for example if it is on a USB stick or a network share. Until FILE
appears, the manager stays locked unless a person unlocks it by hand.
"""

import os
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from strongroom.cluster.client import admin_socket
from strongroom.cluster.client.credentials import credential_text
from strongroom.cluster.host.memory import lock_memory
from strongroom.cluster.host.written_files import read_credential_file
from strongroom.cluster.protocol.api import admin as api
from strongroom.cluster.protocol.dumps import forbid_dumps
from strongroom.cluster.protocol.errors import ClusterError, Unavailable

MANAGER_ID: Final = 64010
"""The manager's uid and gid."""
SOCKET: Final = Path("/run/strongroom/admin.sock")
MARKER: Final = Path("/run/unlock/key")
"""An empty stand-in for the manager's unlock key file.

It makes `strongroom status` report that the key comes from a file. The real key goes over the admin
socket.
"""
HOST: Final = "/host"
"""The directory under which the host's paths are mounted in this container."""
PERIOD_S: Final = 0.25
RETRY_S: Final = 10.0
"""How long to wait before another attempt after the manager has refused the unlock key."""
FAILURE: Final = "cannot use the key file"
"""The start of the log message about an unusable key file.

`small-cluster start` searches the log for this exact text.
"""


def give_up_root(uid: int, gid: int) -> None:
    """Drop root privileges, and continue as the manager's user and group.

    `uid` and `gid` identify the owner of the unlock key file. They become the process's real ids,
    so that `as_owner` can switch to them to read the file.
    """
    os.setgroups([])
    os.setresgid(gid, MANAGER_ID, MANAGER_ID)
    os.setresuid(uid, MANAGER_ID, MANAGER_ID)


@contextmanager
def as_owner() -> Iterator[None]:
    """Temporarily switch the effective uid and gid to the owner of the unlock key file.

    This is necessary because the file has mode 0600, and a network share may deny access to root.
    """
    uid, gid = os.geteuid(), os.getegid()
    os.setegid(os.getgid())
    os.seteuid(os.getuid())
    try:
        yield
    finally:
        os.seteuid(uid)
        os.setegid(gid)


def unlock(socket: Path, key_file: Path) -> bool:
    """Unlock the manager; return False if it was not locked. Raises ClusterError and OSError."""
    with as_owner():
        key_file.stat()  # first: while it is missing, requests would only fill the manager's log
    if admin_socket.send(str(socket), api.read_local_status())["state"] != "locked":
        return False
    with as_owner():
        key = read_credential_file(str(key_file), "unlock key")
    body = api.UnlockRequest(unlock_key=credential_text(key, "unlock key"))
    key.wipe()
    for _step in admin_socket.steps(str(socket), api.unlock_manager(body=body)):
        pass
    return True


def watch(socket: Path, key_file: Path) -> Iterator[tuple[str, float]]:
    """Poll the manager's admin socket forever, and unlock the manager whenever it starts.

    Each poll yields (status message, seconds until the next poll). The caller does the sleeping.
    """
    # A manager never locks again, and each of its starts creates a new socket.
    handled_start, result = None, ""
    name = str(key_file).removeprefix(HOST)
    while True:
        pause_s = PERIOD_S
        try:
            if (start := _identify(socket)) not in {None, handled_start}:
                result = "unlocked the manager" if unlock(socket, key_file) else "nothing to unlock"
                handled_start = start
        except Unavailable:
            result = "waiting for the manager"
        except OSError as error:
            result = f"{FAILURE} {name}: {error.strerror}"
        except ClusterError as error:
            result, pause_s = f"{FAILURE} {name}: {error.message.partition(';')[0]}", RETRY_S
        yield result, pause_s


def _identify(socket: Path) -> tuple[int, int] | None:
    with suppress(FileNotFoundError):
        found = socket.stat()
        return found.st_ino, found.st_ctime_ns
    return None


def main(owner: str, key_file: str) -> None:
    """Unlock the manager whenever it starts, until this container is stopped.

    `owner` is the account that owns `key_file`, in the form `UID:GID`.
    """
    give_up_root(*map(int, owner.split(":")))
    forbid_dumps()
    with suppress(OSError):  # STRONGROOM_MEMLOCK may forbid it, as for the manager
        lock_memory()
    MARKER.touch(0o600)
    last = ""
    for result, pause_s in watch(SOCKET, Path(key_file)):
        if result != last:
            sys.stdout.write(f"unlocker: {result}\n")
        last = result
        time.sleep(pause_s)


if __name__ == "__main__":
    main(*sys.argv[1:])
