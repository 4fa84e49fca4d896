"""Measures how the processor time of a delivery grows with the size of a cluster or a node.

Processor time depends less on the machine's other work than wall time does. Even so, a machine may
be half as fast ten minutes later. So at its final size, the grown cluster is measured in turns with
a second cluster that stayed small.
"""

import json
import os
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing

from bench.commands import fill_with_secrets
from bench.deliveries import AdminConnection, Delivery, time_deliveries
from bench.load import Request, start_generator
from bench.rows import MEDIAN, Row, percentile
from bench.testbed import PLACED_NOWHERE, UID, Size, Testbed, read_processor_s, start_testbed
from tests.harness.clusters.command_line import open_admin_shell

WARM_UP_DELIVERIES = 10
"""The number of unmeasured deliveries that come first, to trigger imports and fill caches."""
GROWTH_FILES = (500, 5_000)
"""The numbers of other files on the node, in the small cluster and in the grown one."""
FILES_PER_SERVICE = 50
SCHEDULED_PER_SERVICE = 5
"""How many of a service's secrets have a schedule, so that an eviction rotates them."""

type Sample = tuple[float, float]
"""The total processor time per delivery, and the median latency, both in milliseconds."""


def measure_growth_by_secrets(size: Size) -> Iterator[Row]:
    """Measure the cost of a delivery as the number of unused secrets grows."""
    with start_testbed(size) as small, start_testbed(size) as grown:
        fill_with_secrets(small, size.growth_secrets[0])
        yield from _measure_growth(small, grown, "secrets", size.growth_secrets, fill_with_secrets)


def measure_growth_by_services(size: Size) -> Iterator[Row]:
    """Measure the cost of a delivery as the number of unrelated services grows."""
    with start_testbed(size) as small, start_testbed(size) as grown:
        yield from _measure_growth(
            small, grown, "services", size.growth_services, _fill_with_services
        )


def measure_growth_by_files(size: Size) -> Iterator[Row]:
    """Measure the cost of a delivery, and of an eviction, as the node's other files grow in number.

    Each cluster has one manager on SQLite. The constant work of etcd and of two more managers would
    hide a part of the growth.
    """
    with start_testbed(size, 1, "sqlite") as small, start_testbed(size, 1, "sqlite") as grown:
        few, many = GROWTH_FILES
        for testbed, count in ((small, few), (grown, many)):
            _fill_with_files(testbed, count)
            time_deliveries(testbed, WARM_UP_DELIVERIES)
        turns = _take_turns(small, grown)
        for samples, count in zip(zip(*turns, strict=True), GROWTH_FILES, strict=True):
            yield _build_row(samples, f"{count} files on the node")
        yield _build_ratio(turns, f"{many} files on the node over {few}")
        first, last = _sample_eviction(small), _sample_eviction(grown)
        yield Row.of(f"cost of an eviction, {few} secrets", "CPU ms", [first])
        yield Row.of(f"cost of an eviction, {many} secrets", "CPU ms", [last])
        name = f"cost per secret of an eviction, {many} secrets over {few}"
        yield Row.of(name, "ratio", [(last / many) / (first / few)])


def _measure_growth(
    small: Testbed,
    grown: Testbed,
    what: str,
    counts: Sequence[int],
    grow: Callable[[Testbed, int], None],
) -> Iterator[Row]:
    for count in counts:
        grow(grown, count)
        time_deliveries(grown, WARM_UP_DELIVERIES)
        yield _build_row(
            [_sample_deliveries(grown) for _ in range(grown.size.rounds)], f"{count} {what}"
        )
    time_deliveries(small, WARM_UP_DELIVERIES)
    yield _build_ratio(_take_turns(small, grown), f"{counts[-1]} {what} over {counts[0]}")


def _take_turns(small: Testbed, grown: Testbed) -> list[tuple[Sample, Sample]]:
    return [
        (_sample_deliveries(small), _sample_deliveries(grown)) for _ in range(grown.size.rounds)
    ]


def _build_ratio(turns: Sequence[tuple[Sample, Sample]], sizes: str) -> Row:
    first, last = (_median([cost for cost, _ in of]) for of in zip(*turns, strict=True))
    return Row.of(
        f"cost per delivery, {sizes}",
        "ratio",
        [after / before for (before, _), (after, _) in turns],
        note=f"taking turns: {last:.1f} over {first:.1f} CPU ms",
    )


def _fill_with_services(testbed: Testbed, count: int) -> None:
    """Create services that match no node, until the cluster has `count` services."""
    existing: int = testbed.cluster.ok("GET", "/v1/status")["services"]
    if count <= existing:
        return
    body = {
        "name": f"other-{existing}-@number@",
        "uid": UID,
        "gid": UID,
        "constraints": [PLACED_NOWHERE],
    }
    request = Request("POST", "/v1/services", json.dumps(body).encode())
    with start_generator(testbed.build_target(), request, 16) as generator:
        generator.run_round(count - existing)


def _fill_with_files(testbed: Testbed, count: int) -> None:
    """Place services on the node, with `count` files in all, each of a secret of its own."""
    with closing(AdminConnection(testbed, testbed.endpoints[0])) as operator:
        for number in range(1, count // FILES_PER_SERVICE + 1):
            names = [f"placed-{number}-{file}" for file in range(FILES_PER_SERVICE)]
            operator.reconnect_if_idle()
            for name in names:
                operator.send("POST", f"/v1/secrets?name={name}", os.urandom(32))
                operator.read_bytes()
            for name in names[:SCHEDULED_PER_SERVICE]:
                schedule = {"every_s": 0, "generator": "hex"}
                testbed.cluster.ok("PUT", f"/v1/secrets/{name}/schedule", schedule)
            testbed.cluster.create_service(f"placed-{number}", UID + number, *names)
            assert testbed.agent.read(f"placed-{number}", names[-1]) is not None


def _sample_eviction(testbed: Testbed) -> float:
    """Return the manager's processor time for `node evict` and its rotations, in ms."""
    shell = open_admin_shell(testbed.cluster)
    (node,) = testbed.cluster.ok("GET", "/v1/nodes")["nodes"]
    before = testbed.read_processor_s()
    shell.ok("node", "evict", node["name"], "--timeout", "10m")
    return (testbed.read_processor_s() - before) * 1_000


def _sample_deliveries(testbed: Testbed) -> Sample:
    idle = _measure_idle_usage(testbed, 1.0)
    count = max(testbed.size.deliveries // testbed.size.rounds, 10)
    before, started = _read_processor_s(testbed), time.perf_counter()
    found: list[Delivery] = time_deliveries(testbed, count)
    took_s = time.perf_counter() - started
    cost = (_read_processor_s(testbed) - before - idle * took_s) / count * 1_000
    return cost, _median([delivery.readable for delivery in found])


def _build_row(samples: Sequence[Sample], size: str) -> Row:
    note = f"to the file in {samples[-1][1]:.1f} ms (p50 of the last round)"
    costs = [cost for cost, _ in samples]
    return Row.of(f"cost per delivery, {size}", "CPU ms", costs, note=note)


def _median(samples: Sequence[float]) -> float:
    return percentile(samples, MEDIAN)


def _read_processor_s(testbed: Testbed) -> float:
    return testbed.read_processor_s() + read_processor_s(testbed.agent.pid)


def _measure_idle_usage(testbed: Testbed, seconds: float) -> float:
    """Wait for `seconds`, and return the idle cluster's processor seconds per second."""
    before = _read_processor_s(testbed)
    time.sleep(seconds)
    return (_read_processor_s(testbed) - before) / seconds
