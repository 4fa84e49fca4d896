"""A small service's rotations while thousands of tasks are placed.

A real agent holds the small service. Global services are created for it and for a fleet, and the
small service's secret is rotated until the last of their tasks has its file. Rotations begin by a
timetable, and count from there: otherwise a long stall would be one sample among many quick ones.
"""

import os
import time
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from itertools import count
from typing import Final

from tests.bench import targets
from tests.bench.deliveries import Operator
from tests.bench.rows import Row
from tests.bench.stage import SECRET, UID, VALUE_BYTES, Size, Stage, stage
from tests.scale.spread import SpreadFleet
from tests.support.running import wait_until

SERVICES: Final = 5
"""Global services of a round."""
ROUNDS: Final = 3
PERIOD_S: Final = 0.1
POLL_S: Final = 0.002
LOOK_S: Final = 0.25
REST_S: Final = 2.0
PATIENCE_S: Final = 300.0
_STAMP: Final = 8
"""A value begins with the number of its rotation, in so many bytes."""


def bulk(size: Size) -> Iterator[Row]:
    """Measure the rotations, and how long the placement takes beside them."""
    taken_ms: list[float] = []
    placing_s: list[float] = []
    with stage(size) as own, SpreadFleet(own.cluster) as fleet:
        fleet.start(size.agents)
        for number in range(ROUNDS):
            names = [f"bulk-{number}-{one}" for one in range(SERVICES)]
            for name in names:
                own.cluster.create_secret(name, os.urandom(VALUE_BYTES))
            time.sleep(REST_S)
            with ThreadPoolExecutor(2) as threads:
                placed = threads.submit(_place, own, fleet, names, UID + 1 + number * SERVICES)
                taken_ms += _rotations(own, threads, placed, len(taken_ms))
                placing_s.append(placed.result())
            _remove(own, fleet, names)
    tasks = f"{SERVICES * size.agents} tasks on {size.agents} agents"
    note = f"{tasks}; a rotation every {PERIOD_S:g} s"
    yield Row.of(targets.BESIDE_BULK, "ms", taken_ms, note=note)
    yield Row.of(targets.BESIDE_BULK_P99, "ms", taken_ms, 0.99, note)
    yield Row.of(f"place {tasks}", "s", placing_s, note="to the last file, beside these rotations")


def _place(own: Stage, fleet: SpreadFleet, names: list[str], first_uid: int) -> float:
    """Create global services; return the seconds until every agent has all their files."""
    started_s = time.monotonic()
    for uid, name in enumerate(names, first_uid):
        draft = {
            "name": name, "uid": uid, "gid": uid, "global": True, "references": [{"source": name}],
        }  # fmt: skip
        own.cluster.ok("POST", "/v1/services", draft)
    while fleet.in_place() < len(names) * own.size.agents:
        assert time.monotonic() - started_s < PATIENCE_S, "the tasks were not placed"
        time.sleep(LOOK_S)
    return time.monotonic() - started_s


def _remove(own: Stage, fleet: SpreadFleet, names: list[str]) -> None:
    for name in names:
        own.cluster.ok("DELETE", f"/v1/services/{name}")
    wait_until(lambda: fleet.in_place() == 0, "the tasks are removed", PATIENCE_S)


def _rotations(
    own: Stage, threads: ThreadPoolExecutor, placed: Future[float], before: int
) -> list[float]:
    """Rotate until `placed` is done; return the milliseconds that each took to reach the file.

    `before`: the number of earlier rotations. A later value in the file counts for those before it.
    """
    due_s: list[float] = []
    seen_s: list[float] = []
    sending = threads.submit(_send, own, placed, before, due_s)
    while not sending.done() or len(seen_s) < len(due_s):
        if sending.done():
            sending.result()
            assert time.monotonic() - due_s[-1] < PATIENCE_S, "the rotated value did not arrive"
        value = own.in_file() or b""
        if len(value) == VALUE_BYTES + _STAMP:
            arrived = int.from_bytes(value[:_STAMP]) - before
            seen_s += [time.monotonic()] * (arrived - len(seen_s))
        time.sleep(POLL_S)
    sending.result()
    return [(seen - due) * 1_000 for seen, due in zip(seen_s, due_s, strict=True)]


def _send(own: Stage, placed: Future[float], before: int, due_s: list[float]) -> None:
    """Rotate by way of every manager in turn, and note in `due_s` when each rotation was due."""
    operators = [Operator(own, endpoint) for endpoint in own.endpoints]
    started_s = time.monotonic()
    for number in count():
        at_s = started_s + number * PERIOD_S
        time.sleep(max(at_s - time.monotonic(), 0.0))
        if placed.done() and at_s > started_s + placed.result():
            break
        due_s.append(at_s)
        value = (before + number + 1).to_bytes(_STAMP) + os.urandom(VALUE_BYTES)
        operator = operators[number % len(operators)]
        operator.ready()
        operator.send("POST", f"/v1/secrets/{SECRET}/versions", value)
        operator.answer()
    for operator in operators:
        operator.close()
