"""Measures how long small rotations take while the cluster places thousands of tasks.

A real agent runs some small services. Their secrets are rotated while global services are placed on
many simulated agents. Each rotation is timed from its scheduled start. Otherwise a long stall would
be only one sample among many quick ones.
"""

import os
import threading
import time
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from typing import Final

from bench import targets
from bench.deliveries import AdminConnection
from bench.rows import Row
from bench.testbed import UID, VALUE_BYTES, Size, Testbed, start_testbed
from tests.harness.clusters.running import wait_until
from tests.search.scale.spread import SpreadFleet

SERVICES: Final = 5
"""The number of global services that each round creates."""
SMALL_SERVICES: Final = 10
"""The number of small services, whose secrets are rotated in turn."""
ROUNDS: Final = 3
PERIOD_S: Final = 2.0
"""The time between two rotations of the same small service's secret."""
POLL_S: Final = 0.002
FLEET_POLL_S: Final = 0.25
REST_S: Final = 2.0
TIMEOUT_S: Final = 300.0


def measure_bulk_placement(size: Size) -> Iterator[Row]:
    """Measure rotations while many tasks are placed, and the duration of that placement."""
    taken_ms: list[float] = []
    placing_s: list[float] = []
    with start_testbed(size) as testbed, SpreadFleet(testbed.cluster) as fleet:
        for small in range(SMALL_SERVICES):
            testbed.cluster.create_secret(f"small-{small}", os.urandom(VALUE_BYTES))
            testbed.cluster.create_service(f"small-{small}", UID + 100 + small, f"small-{small}")
        fleet.start(size.agents)
        for number in range(ROUNDS):
            names = [f"bulk-{number}-{service}" for service in range(SERVICES)]
            for name in names:
                testbed.cluster.create_secret(name, os.urandom(VALUE_BYTES))
            time.sleep(REST_S)
            with ThreadPoolExecutor(1 + SMALL_SERVICES) as threads, ExitStack() as cleanup:
                # After an error or a signal the threads must not wait for files any longer.
                ended = threading.Event()
                cleanup.callback(ended.set)
                first_uid = UID + 1 + number * SERVICES
                placed = threads.submit(_place_services, testbed, fleet, names, first_uid, ended)
                taken_ms += _time_rotations(testbed, threads, placed, ended)
                placing_s.append(placed.result())
            _remove_services(testbed, fleet, names)
    tasks = f"{SERVICES * size.agents} tasks on {size.agents} agents"
    note = f"{tasks}; {SMALL_SERVICES / PERIOD_S:g} rotations a second"
    yield Row.of(targets.BESIDE_BULK, "ms", taken_ms, note=note)
    yield Row.of(targets.BESIDE_BULK_P99, "ms", taken_ms, 0.99, note)
    yield Row.of(f"place {tasks}", "s", placing_s, note="to the last file, beside these rotations")


def _place_services(
    testbed: Testbed, fleet: SpreadFleet, names: list[str], first_uid: int, ended: threading.Event
) -> float:
    """Create global services; return the seconds until every agent has all their files."""
    started_s = time.monotonic()
    for uid, name in enumerate(names, first_uid):
        draft = {
            "name": name, "uid": uid, "gid": uid, "global": True, "references": [{"source": name}],
        }  # fmt: skip
        testbed.cluster.ok("POST", "/v1/services", draft)
    while fleet.count_mounts() < len(names) * testbed.size.agents:
        assert time.monotonic() - started_s < TIMEOUT_S, "the tasks were not placed"
        assert not ended.wait(FLEET_POLL_S)
    return time.monotonic() - started_s


def _remove_services(testbed: Testbed, fleet: SpreadFleet, names: list[str]) -> None:
    for name in names:
        testbed.cluster.ok("DELETE", f"/v1/services/{name}")
    wait_until(lambda: fleet.count_mounts() == 0, "the tasks are removed", TIMEOUT_S)


def _time_rotations(
    testbed: Testbed, threads: ThreadPoolExecutor, placed: Future[float], ended: threading.Event
) -> list[float]:
    """Rotate secrets until task placement (`placed`) ends; return each delivery's latency in ms."""
    each = threads.map(
        partial(_rotate_on_schedule, testbed, placed, ended, time.monotonic()),
        range(SMALL_SERVICES),
    )
    return [taken_ms for some in each for taken_ms in some]


def _rotate_on_schedule(
    testbed: Testbed, placed: Future[float], ended: threading.Event, started_s: float, small: int
) -> list[float]:
    name, taken_ms = f"small-{small}", list[float]()
    operator = AdminConnection(testbed, testbed.endpoints[small % len(testbed.endpoints)])
    while True:
        due_s = started_s + (len(taken_ms) + small / SMALL_SERVICES) * PERIOD_S
        time.sleep(max(due_s - time.monotonic(), 0.0))
        if placed.done() and due_s > started_s + placed.result():
            operator.close()
            return taken_ms
        value = os.urandom(VALUE_BYTES)
        operator.reconnect_if_idle()
        operator.send("POST", f"/v1/secrets/{name}/versions", value)
        while testbed.agent.read(name, name) != value:
            assert time.monotonic() - due_s < TIMEOUT_S, (
                f"the rotated value did not arrive; the response was {operator.read_response()}"
            )
            assert not ended.wait(POLL_S)
        taken_ms.append((time.monotonic() - due_s) * 1_000)
        operator.read_response()
