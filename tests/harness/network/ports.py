"""Finds free loopback ports for servers that a test is about to start.

The ports lie below the kernel's ephemeral range. Each process reserves them in blocks, so parallel
test processes on this machine get different ports. A reservation is an abstract unix socket: like a
port it belongs to the network namespace, and it ends with its process.
"""

import errno
import os
import random
import socket
import threading
from collections import deque

WORKER = int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw"))
BLOCK = 50
HELD_BLOCKS = 10
"""How many blocks of ports stay reserved. Ports of older blocks are bound or unused by then."""


class _Blocks:
    """The blocks of consecutive ports that this process has reserved."""

    def __init__(self, first: int, end: int) -> None:
        self._starts = range(first, end, BLOCK)
        self._held: deque[int] = deque()

    def reserve(self) -> range:
        """Return a block that no other process has reserved, and in which no port is in use."""
        for start in random.SystemRandom().sample(self._starts, len(self._starts)):
            block = range(start, start + BLOCK)
            with socket.socket(socket.AF_UNIX) as reservation:
                if _bind(reservation, f"\0strongroom-tests-{start}") and all(map(_is_free, block)):
                    self._held.append(reservation.detach())
                    if len(self._held) > HELD_BLOCKS:
                        os.close(self._held.popleft())
                    return block
        raise OSError("no free ports")


_of_servers = _Blocks(10_000, 19_000)
_of_labs = _Blocks(19_000, 30_000)
_unused: deque[int] = deque()
_lock = threading.Lock()


def find_free_ports(count: int) -> list[int]:
    """Return ports that were free a moment ago."""
    ports: list[int] = []
    with _lock:
        while len(ports) < count:
            if not _unused:
                # Shuffled, so that no test comes to rely on neighbouring ports.
                _unused.extend(random.SystemRandom().sample(_of_servers.reserve(), BLOCK))
            if _is_free(port := _unused.popleft()):
                ports.append(port)
    return ports


def reserve_port_range() -> int:
    """Reserve the 40 consecutive ports that a lab needs, and return the first."""
    with _lock:
        return _of_labs.reserve().start


def _is_free(port: int) -> bool:
    with socket.socket() as probe:
        return _bind(probe, ("127.0.0.1", port))


def _bind(unbound: socket.socket, address: str | tuple[str, int]) -> bool:
    try:
        unbound.bind(address)
    except OSError as error:
        if error.errno != errno.EADDRINUSE:
            raise
        return False
    return True
