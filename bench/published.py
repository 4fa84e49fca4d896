"""Writes the benchmark results into benchmarks.md, performance.md and the README.

`published.json` has the last published run of each section. The tables and the chart are written
from it, after each run with `--publish` and by `python -m bench.published`.
"""

import re
from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

import msgspec

from bench import distances, targets
from bench.chart import build_alt_text, draw_chart
from bench.rows import Row, as_table, describe_machine
from bench.summary import format_comparison, format_readme_table

ROOT: Final = Path(__file__).parents[1]
RUNS: Final = ROOT / "bench" / "published.json"
PAGE: Final = ROOT / "docs" / "design" / "benchmarks.md"
PERFORMANCE: Final = ROOT / "docs" / "design" / "performance.md"
CHART: Final = ROOT / "docs" / "images" / "benchmarks.svg"
README: Final = ROOT / "README.md"
BESIDE_PEERS: Final = ("peers", "socket", "programs", "rest")
SHOWN_BESIDE_PEERS: Final = frozenset({targets.CREATE_MANY})
"""The rows that are left out of their own table, because the comparison table also has them."""
WITHOUT_NOTES: Final = frozenset({"secrets", "services"})
"""The sections whose notes are not published, because they repeat the table of rotation times."""


@dataclass(frozen=True, slots=True)
class Run:
    """The results of one benchmark, and a description of the machine that ran it."""

    machine: str
    rows: list[Row]


def load_runs(root: Path = ROOT) -> dict[str, Run]:
    """Read `published.json`, and return the benchmark results by documentation section."""
    return msgspec.json.decode((root / RUNS.relative_to(ROOT)).read_bytes(), type=dict[str, Run])


def load_rows(root: Path = ROOT) -> list[Row]:
    """Return all rows of `published.json`, except those of skipped measurements."""
    return [row for run in load_runs(root).values() for row in run.rows if row.n]


def publish(section: str, rows: Sequence[Row], root: Path = ROOT) -> None:
    """Save `rows` as the published results of `section`, and regenerate the tables and chart."""
    save_runs(load_runs(root) | {section: Run(describe_machine(), list(rows))}, root)
    write_pages(root)


def save_runs(runs: dict[str, Run], root: Path = ROOT) -> None:
    """Write `runs` to `published.json`, with one line for each row."""
    text = msgspec.json.encode(runs).decode()
    text = text.replace('{"name":', '\n  {"name":').replace('}]},"', '}\n]},\n"')
    (root / RUNS.relative_to(ROOT)).write_text(f"{text}\n")


def write_pages(root: Path = ROOT) -> None:
    """Regenerate the documentation's benchmark tables and chart from `published.json`."""
    for path, text in render_pages(root).items():
        path.write_text(text)


def render_pages(root: Path = ROOT) -> dict[Path, str]:
    """Return the up-to-date content of each file that shows benchmark results, by path."""
    page, performance, readme, picture = (
        root / path.relative_to(ROOT) for path in (PAGE, PERFORMANCE, README, CHART)
    )
    texts = {path: path.read_text() for path in (page, performance, readme)}
    for section, run in load_runs(root).items():
        table = _format_section(section, run.rows)
        load = max((row.load for row in run.rows), default=0)
        texts[page] = replace_section(
            texts[page], section, f"{run.machine}, load {load:.1f}:\n\n{table}"
        )
    rows = load_rows(root)
    texts[page] = replace_section(
        texts[page], "chart", f"![{build_alt_text(rows)}](../images/{CHART.name})"
    )
    floors = distances.as_table(distances.compute_distances(distances.extract_values(rows)))
    texts[performance] = replace_section(texts[performance], "floors", floors)
    texts[readme] = replace_section(texts[readme], "figures", format_readme_table(rows))
    return texts | {picture: draw_chart(rows)}


def _format_section(section: str, rows: Sequence[Row]) -> str:
    if section in BESIDE_PEERS:
        return format_comparison(rows)
    shown = [row for row in rows if row.name not in SHOWN_BESIDE_PEERS]
    if section in WITHOUT_NOTES:
        shown = [replace(row, note="") for row in shown]
    return as_table(shown, with_targets=False)


def replace_section(page: str, section: str, table: str) -> str:
    """Return `page` with `table` between the begin and end comments of `section`.

    Raises ValueError if the page lacks these comments.
    """
    begin, end = f"<!-- begin: {section} -->", f"<!-- end: {section} -->"
    pattern = re.compile(f"{re.escape(begin)}.*?{re.escape(end)}", re.DOTALL)
    if pattern.search(page) is None:
        raise ValueError(f"the page has no section {section}")
    return pattern.sub(lambda _: f"{begin}\n\n{table}\n\n{end}", page)


if __name__ == "__main__":
    write_pages()
