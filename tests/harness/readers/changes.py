"""Changes files in real mounts, and records which file-watching programs miss the change.

A watcher needs real seconds to notice a change, so each round changes many mounts at once. This
process acts as the agent: it writes new files, and erases superseded ones as a simulated clock
ticks. That clock starts only after the watchers have handled a change's events, so a stalled
machine causes no false miss.
"""

import random
import time
from collections import Counter
from collections.abc import Sequence
from contextlib import ExitStack, closing
from itertools import cycle, islice
from pathlib import Path
from typing import NamedTuple

from strongroom.agent.main import TICK_S
from strongroom.agent.mounts.generations import SUPERSEDED_AGE_S
from strongroom.agent.mounts.mounts import File, ServiceMount
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from tests.harness.host.mounts import reachable_directory, unmount_afterwards
from tests.harness.readers import programs
from tests.harness.readers.schedules import SCHEDULES, apply_schedule, use_agent_priority

SERVICE_ID = 61_040
FOLLOW_S = 3.0
"""How long after a change every reader must have the new value, by the agent's clock."""

OPTIONAL = "optional"
"""The name of a file that changes alternately add and remove."""
CHANGES = {
    "one": [("db",)],
    "several": [("db", "url")],
    "one+optional": [("db", OPTIONAL)],
    "several+optional": [("db", "url", OPTIONAL)],
    "certificate": [("tls.crt", "tls.key")],
    "mixed": [("db",), ("db", "url"), ("db", OPTIONAL), ("db", "tls.crt", "tls.key")],
    "erased early": [("db", "url")],
}
"""For each kind of service, the sets of files from which a random change picks one."""


class Miss(NamedTuple):
    """A file watcher's failure to load the current value, before or after old files were erased."""

    style: str
    kind: str
    schedule: str
    after_erasure: bool


class Service:
    """A service's mount, with the current version number of each file."""

    def __init__(self, root: Path, name: str, kind: str) -> None:
        self.kind = kind
        self.mount = ServiceMount.create_kernel(root, name, SERVICE_ID, SERVICE_ID, 2**20, 128)
        self._versions = dict.fromkeys(("db", "url", "tls.crt", "tls.key", "ca.crt"), 0)
        self._watched = ("tls.crt", "tls.key") if kind == "certificate" else ("db",)
        self.argument = ",".join(str(self.mount.path / target) for target in self._watched)
        self.change(())

    @property
    def expected(self) -> str:
        return " ".join(map(self._get_value, self._watched))

    def change(self, targets: Sequence[str]) -> None:
        for target in targets:
            if target != OPTIONAL:
                self._versions[target] += 1
            elif self._versions.pop(target, None) is None:
                self._versions[target] = 0
        files = [File(name, SecretBytes(self._get_value(name).encode())) for name in self._versions]
        self.mount.publish(files, link_unchanged=True)
        if self.kind == "erased early":  # as on a node that is short of memory
            self.mount.drop_superseded()

    def serve(self) -> None:
        """Read the service's secret files, as the agent does when it serves them.

        Reading updates their access time, which affects the file-watching library chokidar.
        """
        for target in self._watched:
            self.mount.read(target)

    def _get_value(self, target: str) -> str:
        return f"{target}-{self._versions[target]:04}"  # no reader can tell a change by the size


class Node:
    """Plays the agent: changes the services' files, and checks the programs that watch them."""

    def __init__(self, services: list[Service], readers: list[programs.Reader], seed: int) -> None:
        self._services = services
        self._readers = readers
        self._draws = random.Random(seed)
        self._now_s = 0.0

    def await_first_values(self) -> None:
        deadline_s = time.monotonic() + programs.TIMEOUT_S
        while outdated := self._find_outdated():
            assert time.monotonic() < deadline_s, f"not started: {outdated}"
            time.sleep(0.1)
        self._tick()

    def change_all(self, schedule: str) -> list[Miss]:
        """Change each service's secret files once; return the changes that file watchers missed."""
        with apply_schedule(schedule, self._draws):
            for service in self._services:
                service.change(self._draws.choice(CHANGES[service.kind]))
                service.mount.sweep(self._now_s)
                if self._draws.random() < 0.5:
                    service.serve()
        self._tick(times=round(FOLLOW_S / TICK_S))
        return [Miss(*found, schedule, after_erasure=False) for found in self._find_outdated()]

    def erase_superseded(self, schedule: str) -> list[Miss]:
        """Advance time until old files are erased; return the watchers with an outdated value."""
        self._sweep(after_s=SUPERSEDED_AGE_S)
        self._tick()
        return [Miss(*found, schedule, after_erasure=True) for found in self._find_outdated()]

    def _tick(self, times: int = 1) -> None:
        self._await_readers()
        for _ in range(times):
            for _ in range(10):  # a stall uses up only one of these
                time.sleep(TICK_S / 10)
            self._sweep(after_s=TICK_S)
        self._await_readers()

    def _await_readers(self) -> None:
        for reader in self._readers:
            reader.wait_until_idle()

    def _sweep(self, after_s: float) -> None:
        self._now_s += after_s
        for service in self._services:
            service.mount.sweep(self._now_s)

    def _find_outdated(self) -> list[tuple[str, str]]:
        loaded = {reader.style: reader.load_values() for reader in self._readers}
        return [
            (style, service.kind)
            for style, values in loaded.items()
            for service in self._services
            if values.get(service.argument) != service.expected
        ]


def find_misses(
    mounts: int, rounds: int, seed: int, styles: Sequence[str] = programs.STYLES
) -> list[Miss]:
    """Change `mounts` mounts `rounds` times each; return the changes that file watchers missed."""
    with reachable_directory() as root, unmount_afterwards(root), ExitStack() as stack:
        services = []
        for number, kind in enumerate(islice(cycle(CHANGES), mounts)):
            services.append(Service(root, f"s{number}", kind))
            stack.enter_context(closing(services[-1].mount))
        arguments = [service.argument for service in services]
        readers = [
            stack.enter_context(programs.run_reader(style, arguments, SERVICE_ID))
            for style in styles
        ]
        stack.enter_context(use_agent_priority())
        node = Node(services, readers, seed)
        node.await_first_values()
        misses = []
        for number, schedule in enumerate(islice(cycle(SCHEDULES), rounds)):
            misses += node.change_all(schedule)
            if number % 2 == 0:  # otherwise the next change comes within the minute
                misses += node.erase_superseded(schedule)
        return misses


def count_faults(misses: Sequence[Miss]) -> dict[Miss, int]:
    """Count the changes that file watchers missed, ignoring known limitations of those watchers."""
    return dict(Counter(miss for miss in misses if not _is_known_limit(miss)))


def _is_known_limit(miss: Miss) -> bool:
    if "delete_self" in miss.style:
        return not miss.after_erasure  # its only event is the erasure
    # These can miss the second rename of a name. Only a third could remind them, for which the name
    # would have to be a symlink again, and PHP would remember that.
    reads_first = miss.style in ("inotify name moved_to read-first", "inotify name moved_to slow")
    return reads_first and miss.kind != "one"
