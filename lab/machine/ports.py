"""Finds out which ports are in use, and reads /proc to name the processes that use them."""

import socket
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path

from strongroom.lab.machine.layout import HOST

_LISTEN = "0A"


def busy(ports: Iterable[int]) -> dict[int, str]:
    """Map each port that is already in use to a description of the process that uses it."""
    taken = [port for port in ports if not _is_free(port)]
    return {port: owner_of(port) for port in taken}


def listening(ports: Iterable[int]) -> list[int]:
    """Return the ports among `ports` on which a socket is listening.

    A locked manager reserves its ports but does not listen, so those ports are left out.
    """
    return [port for port in ports if any(_listening_inodes(port))]


def owner_of(port: int) -> str:
    """Describe the process that listens on a port, such as "pid 12 (command)"."""
    inodes = set(_listening_inodes(port))
    if not inodes:
        return "a program that does not listen on it, such as a locked manager"
    for process in Path("/proc").iterdir():
        if process.name.isdigit() and inodes & set(_socket_inodes(process)):
            return f"pid {process.name} ({_command(process)})"
    return "a process of another user, or one that hides its sockets, such as `strongroom ui`"


def _is_free(port: int) -> bool:
    with socket.socket() as probe:
        # A connection in TIME_WAIT does not make the port busy.
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind((HOST, port))
            probe.listen()
        except OSError:
            return False
    return True


def _listening_inodes(port: int) -> Iterator[str]:
    for table in ("tcp", "tcp6"):
        with suppress(OSError):
            for line in Path(f"/proc/net/{table}").read_text().splitlines()[1:]:
                fields = line.split()
                if fields[3] == _LISTEN and int(fields[1].rpartition(":")[2], 16) == port:
                    yield fields[9]


def _socket_inodes(process: Path) -> Iterator[str]:
    with suppress(OSError):
        for descriptor in (process / "fd").iterdir():
            with suppress(OSError):
                target = str(descriptor.readlink())
                if target.startswith("socket:["):
                    yield target[len("socket:[") : -1]


def _command(process: Path) -> str:
    with suppress(OSError):
        words = (process / "cmdline").read_bytes().replace(b"\0", b" ").decode(errors="replace")
        return words.strip()[:120] or "no command line"
    return "unknown"
