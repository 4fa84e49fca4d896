"""The ten rows that a user decides by, and the few of the README, as tables of published rows."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from tests.bench import targets
from tests.bench.peers.sides import AHEAD_OF, OPENBAO, OPENBAO_BY_DEFAULT, OURS, SWARM, Work
from tests.bench.rows import Row

NOT_MEASURED: Final = "not measured"
SOCKET: Final = targets.SOCKET_READS_AHEAD.partition(AHEAD_OF)[0]


@dataclass(frozen=True, slots=True)
class Headline:
    """One row of the summary."""

    label: str
    source: str
    """The name of a published row, or of a work that is measured beside the peers."""
    in_readme: bool = False


HEADLINES: Final = (
    Headline("rotation, until the service's file has the new value", Work.ROTATE, in_readme=True),
    Headline("a program's reads of 1 KB on its socket, 16 callers", SOCKET, in_readme=True),
    Headline("`secret import` of 1,000 new values", targets.IMPORT, in_readme=True),
    Headline("rotation, until the last of 1,000 agents has the file, p99", targets.FLEET_LAST),
    Headline(
        "rotation to 5,000 agents in groups of 100, a manager's time per agent", targets.IN_GROUPS
    ),
    Headline("a small rotation while thousands of tasks are placed, p99", targets.BESIDE_BULK_P99),
    Headline(
        "failover: kill -9 of the leader, until the next write", Work.LOSE_LEADER, in_readme=True
    ),
    Headline("secrets created by 1 caller", Work.CREATE_ALONE, in_readme=True),
    Headline("secrets created by 64 callers", Work.CREATE_TOGETHER),
    Headline("memory of a server with 1,000 secrets", "memory, server", in_readme=True),
)


def ten_rows(rows: Mapping[str, Row]) -> str:
    """Return the summary of benchmarks.md, with the ratios and the targets."""
    lines = [f"| what | {OURS} | {OPENBAO} | {SWARM} | target |", "|---|--:|--:|--:|---|"]
    for headline in HEADLINES:
        cells = [*_cells(headline, rows, ratios=True), _target(headline, rows)]
        lines.append(f"| {' | '.join(cells)} |")
    return "\n".join(lines)


def readme_rows(rows: Mapping[str, Row]) -> str:
    """Return the README's table."""
    lines = [f"| what | {OURS} | {OPENBAO} | {SWARM} |", "|---|--:|--:|--:|"]
    lines += [
        f"| {' | '.join(_cells(headline, rows, ratios=False))} |"
        for headline in HEADLINES
        if headline.in_readme
    ]
    return "\n".join(lines)


def number(value: float) -> str:
    """Return a value with three significant digits, or all of its whole part."""
    return f"{value:,.0f}" if value >= 100 else f"{value:.3g}"


def _cells(headline: Headline, rows: Mapping[str, Row], *, ratios: bool) -> list[str]:
    def of_peer(peer: str) -> str:
        row = rows.get(f"{headline.source}: {peer}")
        if row is None:
            return ""
        ahead = rows[f"{headline.source}{AHEAD_OF}{peer}"]
        return f"{_amount(row)} ({number(ahead.value)})" if ratios else _amount(row)

    own = _own(headline, rows)
    openbao = [of_peer(OPENBAO)]
    if by_default := of_peer(OPENBAO_BY_DEFAULT):
        openbao.append(f"with default timing {by_default}")
    ours = NOT_MEASURED if own is None else _amount(own)
    return [headline.label, ours, "; ".join(filter(None, openbao)), of_peer(SWARM)]


def _own(headline: Headline, rows: Mapping[str, Row]) -> Row | None:
    return rows.get(f"{headline.source}: {OURS}") or rows.get(headline.source)


def _target(headline: Headline, rows: Mapping[str, Row]) -> str:
    for row in (_own(headline, rows), rows.get(f"{headline.source}{AHEAD_OF}{OPENBAO}")):
        if row is not None and row.target:
            bound, value = row.target.split()
            words = "at most" if bound == targets.AT_MOST else "at least"
            unit = "times OpenBao" if row.unit == "times" else row.unit
            return f"{words} {_with_unit(float(value), unit)}: {'met' if row.met else '**missed**'}"
    return ""


def _amount(row: Row) -> str:
    return _with_unit(row.value, row.unit)


def _with_unit(value: float, unit: str) -> str:
    if unit == "s" and value < 1:
        value, unit = value * 1_000, "ms"
    elif unit == "ms" and value >= 1_000:
        value, unit = value / 1_000, "s"
    return f"{number(value)}/s" if unit == "1/s" else f"{number(value)} {unit}"
