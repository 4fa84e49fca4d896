"""Tables with a column for each system: those beside the peers, and the README's."""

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
from bench.rows import Row, number, verdict, with_unit

NOT_MEASURED: Final = "not measured"
COLUMNS: Final = ((OURS, OURS_ON_SQLITE), (OPENBAO, OPENBAO_BY_DEFAULT), (SWARM,))
"""Each system, and its variants, which share its cell."""
HEADLINES: Final = {
    "rotation, until the service's file has the new value": Work.ROTATE,
    "failover: kill -9 of the leader, until the next write": Work.LOSE_LEADER,
    "secrets created by 1 caller": Work.CREATE_ALONE,
}
"""The README's labels, each with a work that is measured beside the peers."""


def side_by_side(rows: Iterable[Row]) -> str:
    """Return a line for each work, with the ratios and the target."""
    by_name = {row.name: row for row in rows}
    works = [name.removesuffix(f": {OURS}") for name in by_name if name.endswith(f": {OURS}")]
    lines = [f"| what | {OURS} | {OPENBAO} | {SWARM} | target |", "|---|--:|--:|--:|---|"]
    for work in works:
        cells = [work, *_cells(work, by_name, ratios=True), _targets(work, by_name)]
        lines.append(f"| {' | '.join(cells)} |")
    missing = [f"\n{row.name}: {row.note}." for row in by_name.values() if not row.n]
    return "\n".join([*lines, *missing])


def readme_rows(rows: Iterable[Row]) -> str:
    """Return the README's table."""
    by_name = {row.name: row for row in rows}
    lines = [f"| what | {OURS} | {OPENBAO} | {SWARM} |", "|---|--:|--:|--:|"]
    for label, work in HEADLINES.items():
        ours, *peers = _cells(work, by_name, ratios=False)
        lines.append(f"| {' | '.join([label, ours or NOT_MEASURED, *peers])} |")
    return "\n".join(lines)


def _cells(work: str, rows: Mapping[str, Row], *, ratios: bool) -> list[str]:
    def describe(side: str, system: str) -> str:
        figure = f"{side.removeprefix(system)} {_amount(rows[f'{work}: {side}'])}".lstrip()
        ahead = rows.get(f"{work}{AHEAD_OF}{side}")
        return f"{figure} ({number(ahead.value)})" if ahead and ratios else figure

    return [
        "; ".join(describe(side, sides[0]) for side in sides if f"{work}: {side}" in rows)
        for sides in COLUMNS
    ]


def _targets(work: str, rows: Mapping[str, Row]) -> str:
    found = [verdict(rows[f"{work}: {OURS}"])]
    for peer in (OPENBAO, SWARM):
        ahead = rows.get(f"{work}{AHEAD_OF}{peer}")
        if ahead is not None and ahead.target:
            found.append(f"{peer} {verdict(ahead)}")
    return "; ".join(filter(None, found))


def _amount(row: Row) -> str:
    if row.unit == "s" and row.value < 1:
        return with_unit(row.value * 1_000, "ms")
    return with_unit(row.value, row.unit)
