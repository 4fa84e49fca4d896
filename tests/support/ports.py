"""Ports of 127.0.0.1 for servers that a test starts a moment later.

They lie below those that the kernel gives to connections, and are drawn: neither a client nor
another run of the tests beside this one is likely to take one meanwhile. The workers of one run
have ports of their own, and none is given out again before all others were.
"""

import os
import random
import socket
from itertools import cycle, islice

WORKER = int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw"))
_OWN = slice(WORKER, None, int(os.environ.get("PYTEST_XDIST_WORKER_COUNT", "1")))
_OF_SERVERS = range(10_000, 19_000)[_OWN]
_OF_LABS = range(19_000, 30_000, 50)[_OWN]
_drawn = random.SystemRandom()
_in_turn = cycle(_drawn.sample(_OF_SERVERS, len(_OF_SERVERS)))


def free_ports(count: int) -> list[int]:
    """Return ports that were free a moment ago."""
    return list(islice(filter(_is_free, _in_turn), count))


def lab_ports() -> int:
    """Return the first of 40 free ports in a row, as a lab takes them."""
    for port in _drawn.sample(_OF_LABS, len(_OF_LABS)):
        if all(map(_is_free, range(port, port + 40))):
            return port
    raise OSError("no free ports")


def _is_free(port: int) -> bool:
    with socket.socket() as probe:
        try:
            probe.bind(("127.0.0.1", port))
        except OSError:
            return False
        return True
