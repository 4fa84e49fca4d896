"""Measures whether many rotations make a manager on SQLite larger or slower."""

import os
import statistics
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from typing import Final

from bench.deliveries import AdminConnection
from bench.memory import read_memory_mb
from bench.release.sides import Extent, compare, compute_ratios, start_testbeds, take_turns
from bench.rows import Row, format_number
from bench.testbed import SECRET, VALUE_BYTES, Testbed, read_processor_s
from strongroom.cluster.protocol.ids import format_id
from tests.harness.release.releases import PREVIOUS

TURNS: Final = 5
EACH_TURN: Final = 120
"""The number of rotations per sample. It spans two periodic clean-ups, so their cost counts."""


def measure_ageing(extent: Extent) -> Iterator[Row]:
    """Measure a manager's memory growth and slowdown after many rotations.

    Old and young clusters are measured in turns, because a machine's speed drifts within minutes.
    """
    old, young = extent.rotations, extent.rotations // 10
    time_row = f"processor time of a rotation after {old} rotations, over that after {young}"
    with start_testbeds("sqlite") as aged, ThreadPoolExecutor(2) as pool:
        added_mb = list(pool.map(_add_rotations_mb, aged, [old, old]))
        # The turns add rotations, so the young clusters reach their age in the middle of them.
        before_turns = young - TURNS * EACH_TURN // 2
        if before_turns <= 0:
            yield Row.too_short(time_row)
        else:
            with start_testbeds("sqlite") as fresh:
                list(pool.map(_rotate, fresh, [before_turns, before_turns]))
                yield _compare_ages(time_row, aged, fresh)
    name = f"anonymous memory that {old} rotations add to a manager"
    yield compare(name, "MB", [[megabytes] for megabytes in added_mb])


def _compare_ages(name: str, aged: list[Testbed], fresh: list[Testbed]) -> Row:
    samples = [partial(_measure_rotation_ms, testbed, EACH_TURN) for testbed in (*aged, *fresh)]
    ours_old, theirs_old, ours_young, theirs_young = take_turns(samples, TURNS)
    note = f"{_describe(ours_old, ours_young)}; {PREVIOUS}: {_describe(theirs_old, theirs_young)}"
    return Row.of(name, "ratio", compute_ratios(ours_old, ours_young), note=note)


def _add_rotations_mb(testbed: Testbed, count: int) -> float:
    (manager,) = testbed.cluster.managers
    before = read_memory_mb(manager.pid)
    _rotate(testbed, count)
    return read_memory_mb(manager.pid) - before


def _measure_rotation_ms(testbed: Testbed, count: int) -> float:
    (manager,) = testbed.cluster.managers
    before = read_processor_s(manager.pid)
    _rotate(testbed, count)
    return (read_processor_s(manager.pid) - before) / count * 1_000


def _rotate(testbed: Testbed, count: int) -> None:
    """Rotate the secret `count` times as the CLI does: with a request id, awaiting each rollout."""
    with closing(AdminConnection(testbed, testbed.endpoints[0])) as operator:
        for _ in range(count):
            value, request_id = os.urandom(VALUE_BYTES), format_id(os.urandom(16))
            operator.send("POST", f"/v1/secrets/{SECRET}/versions", value, request_id)
            operator.finish_rollout()
    assert testbed.read_secret_file() == value


def _describe(old_ms: list[float], young_ms: list[float]) -> str:
    return " over ".join(format_number(statistics.median(ms)) for ms in (old_ms, young_ms)) + " ms"
