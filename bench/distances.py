"""Compares each measured operation with its floor, for the table in performance.md.

A floor is the time that any implementation would need. For example, a rotation cannot be faster
than two writes by the majority, one after the other.
"""

import math
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from bench import targets
from bench.rows import Row, format_number

HANDSHAKE: Final = "TLS handshake with both certificates, both ends"
WRITE: Final = "raw engine put of 1 KB, 1 caller"
RAW_MERGED: Final = "raw engine put of 1 KB, 64 callers, 32 a transaction"
INTERPRETER: Final = "start of the interpreter alone"
SEALED: Final = "seal a value of 1 KiB, 1 a message (mlkem768-x25519)"
OPENED: Final = "open a value of 1 KiB, 1 a message (mlkem768-x25519)"
ELECTION: Final = "election timeout"


@dataclass(frozen=True, slots=True)
class Path:
    """A benchmarked operation, and the unavoidable steps that determine its least possible time."""

    row: str
    needs: Mapping[str, int]
    """Maps the name of each unavoidable step to how many times the operation needs that step."""
    floor_in_words: str


CONSTANTS: Final = {ELECTION: 500.0}
"""The durations that are configured (ADR 0014) instead of measured, in milliseconds."""
PATHS: Final = (
    Path(targets.TO_FILE, {WRITE: 2}, "two raw engine puts: the version, then its receipt"),
    Path(targets.CREATE, {WRITE: 1}, "one raw engine put"),
    Path(targets.CREATE_MANY, {RAW_MERGED: 1}, "one raw engine put, in a transaction of 32"),
    Path(targets.ISSUE, {SEALED: 1}, "sealing one envelope, to the key in the request"),
    Path(
        targets.FLEET_ACKED, {SEALED: 500, OPENED: 500, WRITE: 2},
        "sealing and opening 500 envelopes on each of two cores, and two raw engine puts",
    ),
    Path(targets.FLEET_BACK, {HANDSHAKE: 500}, "500 TLS handshakes on each of two cores"),
    Path(targets.GET, {INTERPRETER: 1}, "the start of the interpreter"),
    Path(targets.LISTED, {INTERPRETER: 1}, "the start of the interpreter"),
    Path(targets.FIRST_WRITE, {ELECTION: 1, WRITE: 1}, "the election timeout and a raw engine put"),
)  # fmt: skip


@dataclass(frozen=True, slots=True)
class Distance:
    """An operation's measured time, and its floor: the least time that it could take."""

    path: Path
    floor_ms: float
    value_ms: float

    @property
    def times(self) -> float:
        """The measured time divided by the least possible time."""
        return self.value_ms / self.floor_ms


def compute_distances(rows: Iterable[tuple[str, float, str]]) -> list[Distance]:
    """Compare each operation in `PATHS` with its least possible time.

    `rows` has measurements as (name, value, unit). An operation that lacks any is skipped.
    """
    known = CONSTANTS | {name: to_milliseconds(value, unit) for name, value, unit in rows if value}
    return [
        Distance(path, sum(count * known[need] for need, count in path.needs.items()),
                 known[path.row])
        for path in PATHS
        if known.keys() >= {path.row, *path.needs}
    ]  # fmt: skip


def extract_values(rows: Iterable[Row]) -> Iterator[tuple[str, float, str]]:
    """Yield the (name, value, unit) of each row."""
    return ((row.name, row.value, row.unit) for row in rows)


def to_milliseconds(value: float, unit: str) -> float:
    """Convert a duration to milliseconds, or a rate to milliseconds per request.

    Returns NaN for any other unit.
    """
    match unit:
        case "ms":
            return value
        case "µs":
            return value / 1_000
        case "s":
            return value * 1_000
        case "1/s":
            return 1_000 / value
        case _:
            return math.nan


def as_table(found: Sequence[Distance]) -> str:
    """Return a Markdown table of each operation's least possible time, and how much slower it is.

    The measured times are left out, because benchmarks.md has them.
    """
    lines = [
        f"| {distance.path.row} | {distance.path.floor_in_words} "
        f"| {format_number(distance.floor_ms)} | {distance.times:.1f} |"
        for distance in found
    ]
    head = ["| path | floor | floor, ms | times the floor |", "|---|---|--:|--:|"]
    return "\n".join([*head, *lines])
