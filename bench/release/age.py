"""What many rotations of one file do to a manager on SQLite: to its memory, and to the next one."""

import os
import statistics
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from typing import Final

from bench.deliveries import Operator
from bench.memory import own_mb
from bench.release.sides import EARLIER, Extent, compare, ratios, stages, take_turns
from bench.rows import Row, number
from bench.stage import SECRET, VALUE_BYTES, Stage, processor_s
from strongroom.cluster.protocol.ids import format_id

TURNS: Final = 5
EACH_TURN: Final = 120
"""Rotations: twice the changes between two sweeps, whose time is part of a rotation's cost."""


def age(extent: Extent) -> Iterator[Row]:
    """Measure old clusters in turns with young ones: a machine's speed drifts within minutes."""
    old, young = extent.rotations, extent.rotations // 10
    time_row = f"processor time of a rotation after {old} rotations, over that after {young}"
    with stages("sqlite") as aged, ThreadPoolExecutor(2) as pool:
        added_mb = list(pool.map(_add_rotations_mb, aged, [old, old]))
        # The turns add rotations, so the young clusters reach their age in the middle of them.
        before_turns = young - TURNS * EACH_TURN // 2
        if before_turns <= 0:
            yield Row.too_short(time_row)
        else:
            with stages("sqlite") as fresh:
                list(pool.map(_rotate, fresh, [before_turns, before_turns]))
                yield _compare_ages(time_row, aged, fresh)
    name = f"anonymous memory that {old} rotations add to a manager"
    yield compare(name, "MB", [[megabytes] for megabytes in added_mb])


def _compare_ages(name: str, aged: list[Stage], fresh: list[Stage]) -> Row:
    samples = [partial(_rotation_ms, own, EACH_TURN) for own in (*aged, *fresh)]
    ours_old, theirs_old, ours_young, theirs_young = take_turns(samples, TURNS)
    note = f"{_describe(ours_old, ours_young)}; {EARLIER}: {_describe(theirs_old, theirs_young)}"
    return Row.of(name, "ratio", ratios(ours_old, ours_young), note=note)


def _add_rotations_mb(own: Stage, count: int) -> float:
    (manager,) = own.cluster.managers
    before = own_mb(manager.pid)
    _rotate(own, count)
    return own_mb(manager.pid) - before


def _rotation_ms(own: Stage, count: int) -> float:
    (manager,) = own.cluster.managers
    before = processor_s(manager.pid)
    _rotate(own, count)
    return (processor_s(manager.pid) - before) / count * 1_000


def _rotate(own: Stage, count: int) -> None:
    """Rotate as the command does: with a request id, and until the node has the file."""
    with closing(Operator(own, own.endpoints[0])) as operator:
        for _ in range(count):
            value, request_id = os.urandom(VALUE_BYTES), format_id(os.urandom(16))
            operator.send("POST", f"/v1/secrets/{SECRET}/versions", value, request_id)
            operator.finish_rollout()
    assert own.in_file() == value


def _describe(old_ms: list[float], young_ms: list[float]) -> str:
    return f"{number(statistics.median(old_ms))} over {number(statistics.median(young_ms))} ms"
