"""A program that watches secret files with inotify(7), directly or through watchfiles."""

import ctypes
import os
import struct
import sys
import threading
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path

MASKS = {
    "modify": 0x2,
    "attrib": 0x4,
    "close_write": 0x8,
    "moved_to": 0x80,
    "create": 0x100,
    "delete_self": 0x400,
    "all": 0xFCE,
}
RECONNECT_S = 0.3
FIRST_UID = 1_000_000
EVENT = struct.Struct("iIII")
libc = ctypes.CDLL(None)


def print_values(files: list[Path], through: str = "") -> None:
    try:
        directory = (files[0].parent / through).resolve()
        values = [(directory / file.name).read_text() for file in files]
    except OSError as error:
        values = [type(error).__name__]
    os.write(1, f"{','.join(map(str, files))} {' '.join(values)}\n".encode())


def receive_events(inotify: int) -> Iterator[tuple[int, str]]:
    """Yield the watch descriptor and file name of each inotify event."""
    while events := os.read(inotify, 65536):
        while events:
            watch, _mask, _cookie, length = EVENT.unpack_from(events)
            end = EVENT.size + length
            yield watch, events[EVENT.size : end].rstrip(b"\0").decode()
            events = events[end:]


def follow_by_inotify(
    files: list[Path], place: str, mask: str, order: str, through: str = ""
) -> None:
    """Print the files after each inotify event, renewing watches like an `inotifywait` loop."""
    paths = files if place == "file" else [files[0].parent]
    names = {"name": {file.name for file in files}, "..data": {"..data"}}.get(place)
    inotify = libc.inotify_init()
    events = receive_events(inotify)
    while True:
        if order != "watch-first":
            print_values(files, through)
        if order == "slow":
            time.sleep(RECONNECT_S)
        watches = [libc.inotify_add_watch(inotify, bytes(path), MASKS[mask]) for path in paths]
        assert min(watches) > 0
        if order == "watch-first":
            print_values(files, through)
        for watch, name in events:
            if watch in watches and (names is None or name in names):
                break
        for watch in watches:
            libc.inotify_rm_watch(inotify, watch)


def follow_by_watchfiles(watch, files: list[Path], place: str) -> None:
    print_values(files)
    if place == "file":
        while next(watch(*files)):
            print_values(files)
    else:
        for changes in watch(files[0].parent, ignore_permission_denied=True):
            if place == "directory" or any(Path(path) in files for _change, path in changes):
                print_values(files)


def main() -> None:
    library, *style = sys.argv[1].split()
    follow = follow_by_inotify
    if library == "watchfiles":
        import watchfiles  # the other readers start faster without it

        follow = partial(follow_by_watchfiles, watchfiles.watch)
    # By default a user may have only 128 inotify instances. The group gives access to the files.
    os.setuid(FIRST_UID + os.getpid())
    for mount in sys.argv[2:]:
        files = [Path(name) for name in mount.split(",")]
        threading.Thread(target=follow, args=(files, *style), daemon=True).start()
    sys.stdin.read()  # ends with the test, even if that is killed


if __name__ == "__main__":
    main()
