"""The time of what users wait for, and the memory of a manager that has served them little."""

import shutil
import statistics
import sysconfig
import time
from collections.abc import Iterator, Sequence
from functools import partial
from typing import Final

from bench import targets
from bench.commands import LISTED, enrolled, fill, listed
from bench.deliveries import delivered
from bench.elections import lose_leader
from bench.memory import RESIDENT, SECRETS, own_mb
from bench.peers import local_reads
from bench.release.sides import Extent, Sample, compare, stages, take_turns
from bench.rows import Row
from bench.stage import SECRET, SERVICE, UID, VALUE_BYTES, Stage
from tests.harness.clusters.command_line import CommandLine

ROTATIONS: Final = 15
"""A sample is the median of so many."""
MEMORY_ROUNDS: Final = 3
READERS: Final = 16
READ_S: Final = 0.3


def memory(extent: Extent) -> Iterator[Row]:
    """Measure a manager on SQLite with 1,000 secrets; each sample is of a new one."""
    rounds = []
    for _ in range(min(extent.turns, MEMORY_ROUNDS)):
        with stages("sqlite") as sides:
            for own in sides:
                fill(own, SECRETS)
            rounds.append([own_mb(own.cluster.managers[0].pid, RESIDENT) for own in sides])
    yield compare(targets.RESIDENT, "MB", list(zip(*rounds, strict=True)))


def listing(extent: Extent) -> Iterator[Row]:
    """Measure `secret ls` on this machine's Python, with the bytecode that each side's images have.

    The release's images have none of the standard library, and cannot write any. No image is built.
    """
    with stages("sqlite") as sides:
        for own in sides:
            fill(own, LISTED)
        ours, theirs = map(enrolled, sides)
        sources = theirs.home / "stdlib"
        left_out = shutil.ignore_patterns("__pycache__", "site-packages", "test")
        shutil.copytree(sysconfig.get_path("stdlib"), sources, symlinks=True, ignore=left_out)
        theirs.env |= {"PYTHONPATH": str(sources), "PYTHONDONTWRITEBYTECODE": "1"}
        samples = [partial(_list_ms, shell) for shell in (ours, theirs)]
        yield _compare_times(targets.LIST_IN_IMAGES, samples, extent)


def reading(extent: Extent) -> Iterator[Row]:
    """Measure the KV reads of 16 callers on a service's socket."""
    with stages("sqlite") as sides:
        yield _compare_times(targets.LOCAL_READ, [_reader(own) for own in sides], extent)


def rotation(extent: Extent) -> Iterator[Row]:
    """Measure from the request to the new bytes in the file, with three managers."""
    with stages("etcd") as sides:
        samples = [partial(_rotation_ms, own) for own in sides]
        yield _compare_times(targets.ROTATION, samples, extent)


def failover(extent: Extent) -> Iterator[Row]:
    """Measure from kill -9 of the leader to the first write."""
    with stages("etcd") as sides:
        taken: list[list[float]] = [[], []]
        for turn in range(extent.turns):
            for own, times in zip(sides, taken, strict=True):
                times.append(lose_leader(own.cluster, turn) * 1_000)
    yield compare(targets.FAILOVER, "ms", taken)


def _compare_times(name: str, samples: Sequence[Sample], extent: Extent) -> Row:
    take_turns(samples, 1)  # what is read or imported on first use does not count
    return compare(name, "ms", take_turns(samples, extent.turns))


def _list_ms(shell: CommandLine) -> float:
    started = time.perf_counter()
    listed(shell)
    return (time.perf_counter() - started) * 1_000


def _rotation_ms(own: Stage) -> float:
    return statistics.median(delivery.readable for delivery in delivered(own, ROTATIONS))


def _reader(own: Stage) -> Sample:
    value = "v" * VALUE_BYTES
    own.cluster.rotate(SECRET, value.encode())
    socket = own.agent.run_dir / "workload" / SERVICE / "workload.sock"
    server = local_reads.Server(SERVICE, "", own.agent.pid, socket, UID, "none", value)

    def read_ms() -> float:
        found = local_reads.sample(server, READERS, READ_S, keep_alive=True)
        assert not found.outcome.failures, found.outcome.failures
        return 1_000 / found.rate

    return read_ms
