"""Measures how the processor time of a delivery grows with the number of secrets and services.

Processor time depends less on the machine's other work than wall time does. Even so, a machine may
be half as fast ten minutes later. So at its final size, the grown cluster is measured in turns with
a second cluster that stayed small.
"""

import json
import time
from collections.abc import Callable, Iterator, Sequence

from bench.commands import fill_with_secrets
from bench.deliveries import Delivery, time_deliveries
from bench.load import Request, start_generator
from bench.rows import MEDIAN, Row, percentile
from bench.testbed import PLACED_NOWHERE, UID, Size, Testbed, read_processor_s, start_testbed

WARM_UP_DELIVERIES = 10
"""The number of unmeasured deliveries that come first, to trigger imports and fill caches."""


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
    turns = [
        (_sample_deliveries(small), _sample_deliveries(grown)) for _ in range(grown.size.rounds)
    ]
    first, last = (_median([cost for cost, _ in of]) for of in zip(*turns, strict=True))
    yield Row.of(
        f"cost per delivery, {counts[-1]} {what} over {counts[0]}",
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


def _sample_deliveries(testbed: Testbed) -> tuple[float, float]:
    """Return the total processor time per delivery and the median latency, in milliseconds."""
    idle = _measure_idle_usage(testbed, 1.0)
    count = max(testbed.size.deliveries // testbed.size.rounds, 10)
    before, started = _read_processor_s(testbed), time.perf_counter()
    found: list[Delivery] = time_deliveries(testbed, count)
    took_s = time.perf_counter() - started
    cost = (_read_processor_s(testbed) - before - idle * took_s) / count * 1_000
    return cost, _median([delivery.readable for delivery in found])


def _build_row(samples: Sequence[tuple[float, float]], size: str) -> Row:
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
