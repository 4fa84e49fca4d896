"""What a measurement leaves behind: rows, as JSON and as a table."""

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

from bench.targets import AT_MOST, target_of

MEDIAN: Final = 0.5


@dataclass(frozen=True, slots=True)
class Row:
    """One measured figure: `value` is the median of `n` samples (or the percentile its name says),
    `low` and `high` their ends."""

    name: str
    unit: str
    value: float
    low: float
    high: float
    load: float
    """The machine's load over the last minute when the row was done."""
    n: int
    target: str
    """What the value should be, such as "<= 15"; empty where nothing is asked."""
    met: bool | None
    """Whether it is; None without a target."""
    note: str

    @classmethod
    def of(
        cls, name: str, unit: str, samples: Sequence[float], share: float = MEDIAN, note: str = ""
    ) -> Self:
        """Return the row of some samples; `share` of them do not exceed its value."""
        value, target = percentile(samples, share), target_of(name)
        return cls(
            name=name,
            unit=unit,
            value=_rounded(value),
            low=_rounded(min(samples)),
            high=_rounded(max(samples)),
            load=round(os.getloadavg()[0], 2),
            n=len(samples),
            target="" if target is None else str(target),
            met=None if target is None else target.met(value),
            note=note,
        )

    @classmethod
    def missing(cls, name: str, why: str) -> Self:
        """Return the row of what could not be measured here."""
        load = round(os.getloadavg()[0], 2)
        return cls(name, "", 0.0, 0.0, 0.0, load, 0, target="", met=None, note=f"not run: {why}")

    @classmethod
    def too_short(cls, name: str) -> Self:
        """Return the row of a cost whose period is longer than a short run's window."""
        return cls.missing(name, "the window of a short run is too short; use ARGS=--full")


def percentile(samples: Sequence[float], share: float) -> float:
    """Return the sample that `share` of all do not exceed; for a half, the median."""
    if share == MEDIAN:
        return statistics.median(samples)
    ordered = sorted(samples)
    return ordered[min(len(ordered) - 1, int(share * len(ordered)))]


def _rounded(value: float) -> float:
    return float(f"{value:.3g}") if value < 100 else round(value)  # three digits


_WITHOUT_UNIT: Final = frozenset({"ratio", "times", "count"})
_RULES: Final = {
    "what": "---", "value": "--:", "range": "--:", "n": "--:", "target": "---", "note": "---",
}  # fmt: skip


def number(value: float) -> str:
    """Return a value with three significant digits, or all of its whole part."""
    return f"{value:,.0f}" if value >= 100 else f"{value:.3g}"


def with_unit(value: float, unit: str) -> str:
    """Return a value as tables show it."""
    if unit in _WITHOUT_UNIT:
        return number(value)
    return f"{number(value)}/s" if unit == "1/s" else f"{number(value)} {unit}"


def verdict(row: Row) -> str:
    """Return a row's target and whether it is met; empty without a target."""
    if not row.target:
        return ""
    bound, value = row.target.split()
    sign = "≤" if bound == AT_MOST else "≥"
    return f"{sign} {number(float(value))}: {'met' if row.met else '**missed**'}"


def as_table(rows: Sequence[Row]) -> str:
    """Return the rows as Markdown, without the columns that are empty."""
    cells = [
        {
            "what": row.name,
            "value": with_unit(row.value, row.unit) if row.n else "",
            "range": f"{number(row.low)}\N{EN DASH}{number(row.high)}" if row.n > 1 else "",
            "n": str(row.n),
            "target": verdict(row),
            "note": row.note,
        }
        for row in rows
    ]
    columns = [column for column in _RULES if any(line[column] for line in cells)]
    lines = [f"| {' | '.join(line[column] for column in columns)} |" for line in cells]
    rule = "|".join(_RULES[column] for column in columns)
    return "\n".join([f"| {' | '.join(columns)} |", f"|{rule}|", *lines])


def as_report(rows: Sequence[Row]) -> str:
    """Return the table and what it was measured with."""
    return f"{describe_machine()}.\n\n{as_table(rows)}"


def describe_machine() -> str:
    """Return this machine's processor and interpreter."""
    processor = processor_of(Path("/proc/cpuinfo").read_text())
    python = f"{platform.python_implementation()} {platform.python_version()}"
    slower = "" if is_optimised(sysconfig.get_config_vars()) else " without optimisation"
    return f"{processor}, {python}{slower}"


def processor_of(cpuinfo: str) -> str:
    """Return the processor's model; on Arm the kernel names none, and it is the architecture."""
    model = re.search(r"^model name\s*: (.+)", cpuinfo, re.MULTILINE)
    return " ".join(re.sub(r"\((R|TM)\)", "", model[1]).split()) if model else platform.machine()


def is_optimised(variables: Mapping[str, object]) -> bool:
    """Return whether an interpreter was built with a profile of its use.

    Debian's packages are, but do not ask for it by the option; they clear the flag.
    """
    asked = "--enable-optimizations" in str(variables.get("CONFIG_ARGS"))
    return asked or not variables.get("PGO_PROF_USE_FLAG")


def announce(row: Row) -> None:
    """Show a row while the run goes on."""
    figure = f"{row.value:g} {row.unit} ({row.low:g} to {row.high:g})"
    sys.stderr.write(f"{row.name}: {figure if row.n else row.note}\n")


def save(rows: Sequence[Row], path: Path) -> None:
    """Write the rows as JSON, and the report beside it."""
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(json.dumps([asdict(row) for row in rows], indent=2) + "\n")
    path.with_suffix(".md").write_text(as_report(rows) + "\n")
