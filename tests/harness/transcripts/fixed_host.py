"""Gives constant values to host properties that commands print, so transcripts need no masks."""

import contextlib
import os
import time
from collections.abc import Iterator
from types import SimpleNamespace
from unittest import mock

from strongroom.cluster.host.system import Entropy
from tests.harness.fakes.entropy import SeededEntropy
from tests.harness.network.ports import find_free_ports

START_S = (int(time.time()) // 3_600 - 1) * 3_600
"""The cluster starts one to two hours ago, because OpenSSL checks certificates by the real date."""
ENVIRONMENT = {"TZ": "UTC", "COLUMNS": "100", "LINES": "40", "PATH": "/nonexistent"}


@contextlib.contextmanager
def fix_host() -> Iterator[None]:
    """Make the time zone, host name, swap, disk space and randomness the same on every machine.

    If a real manager is installed on this machine, commands do not find it.
    """
    ports = iter(sorted(find_free_ports(21)))
    replacements = {
        "socket.gethostname": lambda: "n1",
        "shutil.disk_usage": lambda _path: SimpleNamespace(total=2**37, used=2**36, free=2**36),
        "strongroom.cluster.client.failures.explain.__defaults__": ("/nonexistent",),
        "strongroom.cluster.client.failures.explanation.__defaults__": ("/nonexistent",),
        "strongroom.cluster.host.memory.active_swaps": tuple,
        "strongroom.cluster.host.system.Entropy.token": SeededEntropy().token,
        "strongroom.cluster.protocol.fallback_addresses.MANAGER_PATHS": ("/nonexistent",),
        "tests.harness.simulation.cluster.find_free_ports": lambda count: [
            next(ports) for _ in range(count)
        ],
    }
    with contextlib.ExitStack() as stack:
        stack.callback(time.tzset)
        stack.enter_context(mock.patch.dict(os.environ, TZ="UTC"))
        time.tzset()
        stack.callback(os.umask, os.umask(0o022))
        for target, replacement in replacements.items():
            stack.enter_context(mock.patch(target, replacement))
        # With seeded jitter, one more draw anywhere in the product would move all recorded times.
        for kind in (Entropy, SeededEntropy):
            stack.enter_context(mock.patch.object(kind, "uniform", _return_midpoint))
        yield


def _return_midpoint(_entropy: Entropy, low: float, high: float) -> float:
    return (low + high) / 2
