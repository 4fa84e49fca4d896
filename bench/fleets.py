"""Measures rotations to many simulated agents, which run the real session and file code.

The agents share the machine with the managers. So the results state the lag of the agents' event
loops, which is a part of the latency that the managers do not cause.
"""

import contextlib
import os
import time
from collections.abc import Callable, Iterator
from typing import Final

from bench.commands import fill_with_secrets
from bench.deliveries import AdminConnection
from bench.memory import SECRETS, read_managers_mb
from bench.rows import MEDIAN, Row, percentile
from bench.testbed import SECRET, SERVICE, UID, VALUE_BYTES, Size, Testbed
from tests.harness.clusters.running import running_cluster, wait_until
from tests.search.scale.fleet import TIMEOUT_S
from tests.search.scale.spread import SpreadFleet

PAUSE_S: Final = 0.2
"""The pause between rounds, so that the work after one rotation does not slow the next."""


def measure_fleet(size: Size) -> Iterator[Row]:
    """Measure rotations, memory and the recovery from a killed manager, with many agents."""
    with start_fleet_testbed(size) as (testbed, agents):
        fill_with_secrets(testbed, SECRETS)
        agents.start(size.agents)
        wait_for_files(agents, size.agents)
        yield from _measure_memory(testbed, size.agents, "")
        yield from _measure_rotations(testbed, agents, size.agents)
        yield from _measure_memory(testbed, size.agents, ", after the rotations")
        yield _measure_reconnection(testbed, agents, size)


def _measure_memory(testbed: Testbed, count: int, when: str) -> Iterator[Row]:
    managers, engines = read_managers_mb([manager.pid for manager in testbed.cluster.managers])
    many = f"{count} agents, {SECRETS} secrets{when}"
    yield Row.of(f"memory of a manager, {many}", "MB", managers, share=1.0)
    yield Row.of(f"memory of its etcd member, {many}", "MB", engines, share=1.0)


def measure_growth_by_agents(size: Size) -> Iterator[Row]:
    """Measure the processor time of managers and etcd per delivery, for growing fleet sizes."""
    costs = []
    with start_fleet_testbed(size) as (testbed, agents):
        for count in size.growth_agents:
            agents.start(count, TIMEOUT_S + count / 10)
            wait_for_files(agents, count)
            cost = [_measure_delivery_ms(testbed, agents, count) for _ in range(size.rounds)]
            costs.append(percentile(cost, MEDIAN))
            yield Row.of(f"cost per delivery, {count} agents", "CPU ms", cost)
    last = size.growth_agents[-1]
    # With one agent, the rotation's fixed cost dominates. With many, the cost per delivery does.
    for at, count in enumerate(size.growth_agents[:-1]):
        name = f"cost per delivery, {last} agents over {count}"
        yield Row.of(name, "ratio", [costs[-1] / costs[at]])


@contextlib.contextmanager
def start_fleet_testbed(
    size: Size, managers: int = 3, engine: str = "etcd"
) -> Iterator[tuple[Testbed, SpreadFleet]]:
    with (
        running_cluster(managers=managers, engine=engine) as cluster,
        SpreadFleet(cluster) as agents,
    ):
        cluster.create_secret(SECRET, os.urandom(VALUE_BYTES))
        draft = {
            "name": SERVICE, "uid": UID, "gid": UID, "global": True,
            "references": [{"source": SECRET}],
        }  # fmt: skip
        cluster.ok("POST", "/v1/services", draft)
        yield Testbed(cluster, size), agents


def wait_for_files(agents: SpreadFleet, count: int) -> None:
    wait_until(lambda: len(agents.list_holders(SECRET)) == count, "every agent has its file", 600.0)
    time.sleep(PAUSE_S)


def _rotate(operator: AdminConnection) -> tuple[float, int]:
    """Rotate the benchmark's secret; return the request's start time and the new version number."""
    operator.reconnect_if_idle()
    started = time.monotonic()
    operator.send("POST", f"/v1/secrets/{SECRET}/versions", os.urandom(VALUE_BYTES))
    version = operator.read_response()["version"]
    assert isinstance(version, int)
    return started, version


def time_rotations(
    testbed: Testbed, agents: SpreadFleet, count: int, rotations: int
) -> tuple[list[float], list[float]]:
    """Return each rotation's milliseconds until all agents have the file, and acknowledge it."""
    operator = AdminConnection(testbed, testbed.cluster.leader().api)
    written, acked = [], []
    for _ in range(rotations):
        started, version = _rotate(operator)
        found = agents.wait_applied(SECRET, version, since_s=started).values()
        assert len(found) == count
        written.append(max(latency.written_s for latency in found) * 1_000)
        acked.append(max(latency.acked_s for latency in found) * 1_000)
        time.sleep(PAUSE_S)
    operator.close()
    return written, acked


def _measure_rotations(testbed: Testbed, agents: SpreadFleet, count: int) -> list[Row]:
    agents.take_longest_lag_s()
    rotations = max(testbed.size.deliveries // 6, testbed.size.rounds)
    written, acked = time_rotations(testbed, agents, count, rotations)
    late_ms = agents.take_longest_lag_s() * 1_000
    note = f"p99 of rounds; the fleet's loops were up to {late_ms:.0f} ms late"
    return [
        Row.of(f"rotate to the last of {count} agents' files", "ms", written, 0.99, note),
        Row.of(f"rotate to the last of {count} agents' acks", "ms", acked, 0.99, note),
    ]


def _measure_delivery_ms(testbed: Testbed, agents: SpreadFleet, count: int) -> float:
    """Return the processor time of managers and etcd per delivery, minus their idle usage."""
    rest = _measure_processor_s(testbed, lambda: time.sleep(1.0))
    operator = AdminConnection(testbed, testbed.cluster.leader().api)
    turns = max(testbed.size.deliveries // count, 1)

    def rotate() -> None:
        for _ in range(turns):
            started, version = _rotate(operator)
            agents.wait_applied(SECRET, version, started, TIMEOUT_S + count / 10)

    began = time.perf_counter()
    used = _measure_processor_s(testbed, rotate)
    took_s = time.perf_counter() - began
    operator.close()
    return (used - rest * took_s) / (turns * count) * 1_000


def _measure_processor_s(testbed: Testbed, work: Callable[[], None]) -> float:
    before = testbed.read_processor_s()
    work()
    return testbed.read_processor_s() - before


def _measure_reconnection(testbed: Testbed, agents: SpreadFleet, size: Size) -> Row:
    """Kill a manager and disconnect every agent; time how soon all agents are served again."""
    taken = []
    for number in range(min(size.rounds, 5)):
        victim = testbed.cluster.managers[number % len(testbed.cluster.managers)]
        started = time.perf_counter()
        victim.kill()
        agents.abort_connections()
        taken.append(time.perf_counter() - started)
        victim.start()
        victim.unlock(testbed.cluster.unlock_key)
        time.sleep(PAUSE_S)
    name = f"{size.agents} agents served again after a manager dies"
    return Row.of(name, "s", taken, note="every agent is cut at that moment")
