"""Measures the managers' processor time per agent for a staged rotation, by fleet size.

The measurement covers the manager processes, without etcd, while `strongroom secret rotate` runs.
The command waits for the rollout as usual, so its polling is included. Idle managers also use
processor time, to renew leases. That is measured between the rotations, and subtracted.
"""

import os
import time
from collections.abc import Callable, Iterator, Sequence
from typing import Final, NamedTuple

from bench.commands import enrol_operator
from bench.fleets import PAUSE_S, start_fleet_testbed, wait_for_files
from bench.rows import MEDIAN, Row, percentile
from bench.testbed import SECRET, VALUE_BYTES, Size, Testbed, read_processor_s
from tests.harness.clusters.command_line import CommandLine
from tests.search.scale.fleet import TIMEOUT_S

GROUP: Final = 100
REST_S: Final = 8.0
ROUNDS: Final = 3


class Cost(NamedTuple):
    """The managers' processor time for one rotation, and the rotation's duration."""

    busiest_ms: float
    """The busiest manager's processor time per agent."""
    all_ms: float
    """The total processor time of all managers, per agent."""
    gross_ms: float
    """The total processor time of all managers per agent, including their idle usage."""
    took_s: float


def measure_staged_rotations(size: Size) -> Iterator[Row]:
    """Measure staged rotations with one manager on SQLite, and with three managers on etcd.

    Three managers are measured only with the smaller number of agents. The larger number would
    saturate two cores even when idle, and that idle usage would dwarf the cost of a rotation.
    """
    large = max(size.growth_agents[-1], 4 * GROUP)
    small = max(large // 10, 2 * GROUP)
    few, many = _measure_fleet_sizes(size, (small, large), 1, "sqlite", "one manager")
    yield from (few, many)
    name = f"rotation in groups of {GROUP}, {large} agents over {small}, one manager"
    yield Row.of(name, "ratio", [many.value / few.value])
    yield from _measure_fleet_sizes(size, (small,), 3, "etcd", "all 3 managers")


def _measure_fleet_sizes(
    size: Size, counts: Sequence[int], managers: int, engine: str, whose: str
) -> Iterator[Row]:
    with start_fleet_testbed(size, managers, engine) as (testbed, agents):
        shell = enrol_operator(testbed, "admin")
        for count in counts:
            agents.start(count, TIMEOUT_S + count / 10)
            wait_for_files(agents, count)
            costs = list(_measure_costs(testbed, shell, count))
            together = [cost.all_ms for cost in costs]
            name = f"rotation in groups of {GROUP}, {count} agents, {whose}"
            yield Row.of(name, "CPU ms", together, note=_describe_costs(costs, managers))


def _describe_costs(costs: Sequence[Cost], managers: int) -> str:
    typical = Cost(*(percentile(samples, MEDIAN) for samples in zip(*costs, strict=True)))
    busiest = f"; the busiest {typical.busiest_ms:.2f}" if managers > 1 else ""
    return (
        f"for each agent{busiest}; {typical.gross_ms:.2f} with the time at rest; "
        f"the command ends after {typical.took_s:.1f} s"
    )


def _measure_costs(testbed: Testbed, shell: CommandLine, count: int) -> Iterator[Cost]:
    def rotate() -> None:
        command = shell.start(
            "secret", "rotate", SECRET, str(value), "--update-parallelism", str(GROUP)
        )
        try:
            assert command.wait(TIMEOUT_S + count / 10) == 0, command.text()[-500:]
        finally:
            command.kill()
        assert f"on {count} of {count} nodes" in command.text().splitlines()[-1]
        time.sleep(PAUSE_S)  # include the retiring of the previous version

    value = shell.home / "value"
    rests, rotations = [], []
    for _ in range(ROUNDS):
        value.write_bytes(os.urandom(VALUE_BYTES))
        rests.append(_measure_processor_s(testbed, lambda: time.sleep(REST_S)))
        rotations.append(_measure_processor_s(testbed, rotate))
    # Leases are renewed in waves, so the idle usage is averaged over all pauses.
    rested_s = sum(took_s for _, took_s in rests)
    idle = [sum(per_rest) / rested_s for per_rest in zip(*(used for used, _ in rests), strict=True)]
    for used, took_s in rotations:
        each = [
            (used_s - rate * took_s) / count * 1_000
            for used_s, rate in zip(used, idle, strict=True)
        ]
        yield Cost(max(each), sum(each), sum(used) / count * 1_000, took_s - PAUSE_S)


def _measure_processor_s(testbed: Testbed, work: Callable[[], None]) -> tuple[list[float], float]:
    """Return the processor time of each manager during `work`, and how long that took."""
    pids = [manager.pid for manager in testbed.cluster.managers]
    before, began_s = [read_processor_s(pid) for pid in pids], time.perf_counter()
    work()
    took_s = time.perf_counter() - began_s
    return [
        read_processor_s(pid) - before_s for pid, before_s in zip(pids, before, strict=True)
    ], took_s
