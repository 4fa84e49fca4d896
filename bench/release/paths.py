"""Compares this checkout with the previous release: latencies, and a new manager's memory."""

import statistics
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from functools import partial
from typing import Final

from bench import targets
from bench.commands import LISTED, enrol_operator, fill_with_secrets, list_secrets, time_in_turns
from bench.deliveries import time_deliveries
from bench.elections import time_failover
from bench.installed import install_agent_commands
from bench.load import Target, start_generator
from bench.memory import RESIDENT, SECRETS, read_memory_mb
from bench.peers import local_reads, programs
from bench.release.sides import RELEASES, Extent, Sample, compare, start_testbeds, take_turns
from bench.rows import Row
from bench.testbed import SECRET, SERVICE, UID, VALUE_BYTES, Testbed, build_create_request
from tests.harness.clusters.command_line import CommandLine

ROTATIONS: Final = 15
"""The number of rotations whose median makes one sample."""
CREATES: Final = {targets.CREATE_ALONE: (1, 60), targets.CREATE_TOGETHER: (64, 640)}
"""The number of callers, and of the creates that make one sample, by the name of the row."""
STARTS: Final = 5
"""The number of runs of a command whose median makes one sample."""
MEMORY_ROUNDS: Final = 3
READERS: Final = 16
READ_S: Final = 0.3


def measure_memory(extent: Extent) -> Iterator[Row]:
    """Measure a manager's memory with 1,000 secrets on SQLite. Each sample uses a new manager."""
    rounds = []
    for _ in range(min(extent.turns, MEMORY_ROUNDS)):
        with start_testbeds("sqlite") as sides:
            for testbed in sides:
                fill_with_secrets(testbed, SECRETS)
            rounds.append(
                [read_memory_mb(testbed.cluster.managers[0].pid, RESIDENT) for testbed in sides]
            )
    yield compare(targets.RESIDENT, "MB", list(zip(*rounds, strict=True)))


def measure_listing(extent: Extent) -> Iterator[Row]:
    """Time `secret ls` as a whole command."""
    with start_testbeds("sqlite") as sides:
        for testbed in sides:
            fill_with_secrets(testbed, LISTED)
        samples = [partial(_time_listing, enrol_operator(testbed, "auditor")) for testbed in sides]
        yield _compare_times(targets.LISTING, samples, extent)


def measure_get(extent: Extent) -> Iterator[Row]:
    """Time `strongroom-agent get` until it has printed the value, each release at its own agent."""
    value = "v" * VALUE_BYTES
    with start_testbeds("sqlite") as sides, ExitStack() as stack:
        samples = []
        for testbed, release in zip(sides, RELEASES, strict=True):
            testbed.cluster.rotate(SECRET, value.encode())
            scripts = stack.enter_context(install_agent_commands(release.source))
            command = programs.Installation(scripts, testbed.agent.run_dir).build_get(value)
            samples.append(partial(_time_command, command))
        yield _compare_times(targets.GETTING, samples, extent)


def measure_reads(extent: Extent) -> Iterator[Row]:
    """Time reads of a secret by 16 concurrent clients on a service's socket."""
    with start_testbeds("sqlite") as sides:
        yield _compare_times(
            targets.LOCAL_READ, [_prepare_reader(testbed) for testbed in sides], extent
        )


def measure_creates(extent: Extent) -> Iterator[Row]:
    """Time an admin's creates, with three managers. A single caller uses each manager in turn."""
    with start_testbeds("etcd") as sides:
        for name, (callers, count) in CREATES.items():
            with ExitStack() as stack:
                samples = [_prepare_creator(stack, testbed, callers, count) for testbed in sides]
                yield _compare_times(name, samples, extent)


def measure_rotation(extent: Extent) -> Iterator[Row]:
    """Time a rotation from the request until the file has the new value, with three managers."""
    with start_testbeds("etcd") as sides:
        samples = [partial(_time_rotations, testbed) for testbed in sides]
        yield _compare_times(targets.ROTATION, samples, extent)


def measure_failover(extent: Extent) -> Iterator[Row]:
    """Measure the time from kill -9 of the leader until the next successful write."""
    with start_testbeds("etcd") as sides:
        taken: list[list[float]] = [[], []]
        for turn in range(extent.turns):
            for testbed, times in zip(sides, taken, strict=True):
                times.append(time_failover(testbed.cluster, turn) * 1_000)
    yield compare(targets.FAILOVER, "ms", taken)


def _compare_times(name: str, samples: Sequence[Sample], extent: Extent) -> Row:
    take_turns(samples, 1)  # warm up caches and imports
    return compare(name, "ms", take_turns(samples, extent.turns))


def _time_listing(shell: CommandLine) -> float:
    return statistics.median(time_in_turns([partial(list_secrets, shell)], STARTS)[0])


def _time_command(command: programs.Command) -> float:
    return statistics.median(programs.take_turns([command], STARTS)[0].until_output_ms)


def _time_rotations(testbed: Testbed) -> float:
    return statistics.median(delivery.readable for delivery in time_deliveries(testbed, ROTATIONS))


def _prepare_creator(stack: ExitStack, testbed: Testbed, callers: int, count: int) -> Sample:
    """Return a function that creates `count` secrets, and returns the milliseconds for each."""
    groups = [[api] for api in testbed.endpoints] if callers == 1 else [testbed.endpoints]
    generators = []
    for number, endpoints in enumerate(groups):
        target = Target.with_credential(endpoints, testbed.operator)
        request = build_create_request(f"by-{callers}-at-{number}")
        generators.append(stack.enter_context(start_generator(target, request, callers)))
    return lambda: statistics.mean(
        1_000 / generator.run_round(count // len(groups)).rate for generator in generators
    )


def _prepare_reader(testbed: Testbed) -> Sample:
    value = "v" * VALUE_BYTES
    testbed.cluster.rotate(SECRET, value.encode())
    socket = testbed.agent.run_dir / "workload" / SERVICE / "workload.sock"
    server = local_reads.Server(SERVICE, "", testbed.agent.pid, socket, UID, "none", value)

    def read_ms() -> float:
        found = local_reads.measure_reads(server, READERS, READ_S, keep_alive=True)
        assert not found.outcome.failures, found.outcome.failures
        return 1_000 / found.rate

    return read_ms
