"""Formats the tables that compare Strongroom, OpenBao and Swarm in benchmarks.md and the README."""

from collections.abc import Iterable, Mapping
from typing import Final

from bench.peers.sides import (
    AHEAD_OF,
    OPENBAO,
    OPENBAO_BY_DEFAULT,
    OURS,
    OURS_ON_SQLITE,
    SWARM,
    Work,
)
from bench.rows import Row, format_number, format_with_unit

NOT_MEASURED: Final = "not measured"
COLUMNS: Final = ((OURS, OURS_ON_SQLITE), (OPENBAO, OPENBAO_BY_DEFAULT), (SWARM,))
"""The systems in each table column. A system's variants share its column."""
HEADLINES: Final = {
    "rotation, until the service's file has the new value": Work.ROTATE,
    "failover: kill -9 of the leader, until the next write": Work.LOSE_LEADER,
    "secrets created by 1 caller": Work.CREATE_ALONE,
}
"""Maps each label in the README's table to the compared operation that it shows."""


def format_comparison(rows: Iterable[Row]) -> str:
    """Return a Markdown table with a line per operation, which has each system's result."""
    by_name = {row.name: row for row in rows}
    works = [name.removesuffix(f": {OURS}") for name in by_name if name.endswith(f": {OURS}")]
    lines = [f"| what | {OURS} | {OPENBAO} | {SWARM} |", "|---|--:|--:|--:|"]
    for work in works:
        cells = [work, *_format_cells(work, by_name, ratios=True)]
        lines.append(f"| {' | '.join(cells)} |")
    missing = [f"\n{row.name}: {row.note}." for row in by_name.values() if not row.n]
    return "\n".join([*lines, *missing])


def format_readme_table(rows: Iterable[Row]) -> str:
    """Return the README's Markdown table of headline results."""
    by_name = {row.name: row for row in rows}
    lines = [f"| what | {OURS} | {OPENBAO} | {SWARM} |", "|---|--:|--:|--:|"]
    for label, work in HEADLINES.items():
        ours, *peers = _format_cells(work, by_name, ratios=False)
        lines.append(f"| {' | '.join([label, ours or NOT_MEASURED, *peers])} |")
    return "\n".join(lines)


def _format_cells(work: str, rows: Mapping[str, Row], *, ratios: bool) -> list[str]:
    def describe(side: str, system: str) -> str:
        figure = f"{side.removeprefix(system)} {_format_value(rows[f'{work}: {side}'])}".lstrip()
        ahead = rows.get(f"{work}{AHEAD_OF}{side}")
        return f"{figure} ({format_number(ahead.value)})" if ahead and ratios else figure

    return [
        "; ".join(describe(side, sides[0]) for side in sides if f"{work}: {side}" in rows)
        for sides in COLUMNS
    ]


def _format_value(row: Row) -> str:
    if row.unit == "s" and row.value < 1:
        return format_with_unit(row.value * 1_000, "ms")
    return format_with_unit(row.value, row.unit)
