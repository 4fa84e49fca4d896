"""Defines a benchmark's result row, and writes rows as JSON and as Markdown tables."""

import json
import os
import platform
import re
import statistics
import sys
import sysconfig
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Final, Self

from bench.targets import AT_MOST, get_target

MEDIAN: Final = 0.5


@dataclass(frozen=True, slots=True)
class Row:
    """One benchmark result, which summarises `n` samples.

    `value` is their median, or the percentile that `name` states. `low` and `high` are their
    minimum and maximum.
    """

    name: str
    unit: str
    value: float
    low: float
    high: float
    load: float
    """The machine's one-minute load average at the end of the measurement."""
    n: int
    note: str

    @property
    def met(self) -> bool | None:
        """Whether the value meets its target, or None if it has none or was not measured."""
        target = get_target(self.name)
        return target.is_met_by(self.value) if target and self.n else None

    @classmethod
    def of(
        cls, name: str, unit: str, samples: Sequence[float], share: float = MEDIAN, note: str = ""
    ) -> Self:
        """Summarise `samples` in a row. `share` selects the percentile, such as 0.99 for p99."""
        return cls(
            name=name,
            unit=unit,
            value=_round_value(percentile(samples, share)),
            low=_round_value(min(samples)),
            high=_round_value(max(samples)),
            load=round(os.getloadavg()[0], 2),
            n=len(samples),
            note=note,
        )

    @classmethod
    def missing(cls, name: str, why: str) -> Self:
        """Return a placeholder row for a measurement that was skipped for the reason `why`."""
        load = round(os.getloadavg()[0], 2)
        return cls(name, "", 0.0, 0.0, 0.0, load, 0, note=f"not run: {why}")

    @classmethod
    def too_short(cls, name: str) -> Self:
        """Return a placeholder row for a measurement that needs the longer run of `--full`."""
        return cls.missing(name, "the window of a short run is too short; use ARGS=--full")


def percentile(samples: Sequence[float], share: float) -> float:
    """Return a percentile of `samples`. `share` is 0.5 for the median, or 0.99 for p99."""
    if share == MEDIAN:
        return statistics.median(samples)
    ordered = sorted(samples)
    return ordered[min(len(ordered) - 1, int(share * len(ordered)))]


def _round_value(value: float) -> float:
    return float(f"{value:.3g}") if value < 100 else round(value)  # three digits


_WITHOUT_UNIT: Final = frozenset({"ratio", "times", "count"})
_RULES: Final = {
    "what": "---", "value": "--:", "range": "--:", "n": "--:", "target": "---", "note": "---",
}  # fmt: skip


def format_number(value: float) -> str:
    """Format `value` with three significant digits, or as a whole number from 100 upwards."""
    return f"{value:,.0f}" if value >= 100 else f"{value:.3g}"


def format_with_unit(value: float, unit: str) -> str:
    """Format a value with its unit for a table, such as "16 ms" or "1,500/s"."""
    if unit in _WITHOUT_UNIT:
        return format_number(value)
    return f"{format_number(value)}/s" if unit == "1/s" else f"{format_number(value)} {unit}"


def _format_verdict(row: Row) -> str:
    """Return a result's performance target and whether it is met, or "" if it has no target."""
    target = get_target(row.name)
    if target is None or not row.n:
        return ""
    sign = "≤" if target.bound == AT_MOST else "≥"
    return f"{sign} {format_number(target.value)}: {'met' if row.met else '**missed**'}"


def as_table(rows: Sequence[Row], *, with_targets: bool = True) -> str:
    """Return the rows as Markdown, without the columns that are empty."""
    cells = [
        {
            "what": row.name,
            "value": format_with_unit(row.value, row.unit) if row.n else "",
            "range": f"{format_number(row.low)}\N{EN DASH}{format_number(row.high)}"
            if row.n > 1
            else "",
            "n": str(row.n),
            "target": _format_verdict(row) if with_targets else "",
            "note": row.note,
        }
        for row in rows
    ]
    columns = [column for column in _RULES if any(line[column] for line in cells)]
    lines = [f"| {' | '.join(line[column] for column in columns)} |" for line in cells]
    rule = "|".join(_RULES[column] for column in columns)
    return "\n".join([f"| {' | '.join(columns)} |", f"|{rule}|", *lines])


def as_report(rows: Sequence[Row]) -> str:
    """Return the rows as a Markdown table, below a line that names the processor and Python."""
    return f"{describe_machine()}.\n\n{as_table(rows)}"


def describe_machine() -> str:
    """Return this machine's processor and interpreter."""
    processor = parse_processor(Path("/proc/cpuinfo").read_text())
    python = f"{platform.python_implementation()} {platform.python_version()}"
    slower = "" if is_optimised(sysconfig.get_config_vars()) else " without optimisation"
    return f"{processor}, {python}{slower}"


def parse_processor(cpuinfo: str) -> str:
    """Return the processor model in `cpuinfo`, or the architecture if it has none, as on Arm."""
    model = re.search(r"^model name\s*: (.+)", cpuinfo, re.MULTILINE)
    return " ".join(re.sub(r"\((R|TM)\)", "", model[1]).split()) if model else platform.machine()


def is_optimised(variables: Mapping[str, object]) -> bool:
    """Return whether Python's build `variables` show profile-guided optimisation.

    Debian's builds have it without `--enable-optimizations`; they clear `PGO_PROF_USE_FLAG`.
    """
    has_option = "--enable-optimizations" in str(variables.get("CONFIG_ARGS"))
    return has_option or not variables.get("PGO_PROF_USE_FLAG")


def print_progress(row: Row) -> None:
    """Print one result to standard error, to show progress during a run."""
    figure = f"{row.value:g} {row.unit} ({row.low:g} to {row.high:g})"
    sys.stderr.write(f"{row.name}: {figure if row.n else row.note}\n")


def save_rows(rows: Sequence[Row], path: Path) -> None:
    """Write the rows to `path` as JSON, and as a Markdown report in the same directory."""
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(json.dumps([asdict(row) for row in rows], indent=2) + "\n")
    path.with_suffix(".md").write_text(as_report(rows) + "\n")
