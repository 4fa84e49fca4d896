"""The figures in benchmarks.md, performance.md and the README, each table between two marks.

A run writes its own section of benchmarks.md. The summary, its chart and the README's table are
made from all sections as they then stand on the page; `python -m tests.bench.published` does
only that.
"""

import re
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

from tests.bench.chart import alternative, chart
from tests.bench.rows import Row, as_report, from_table
from tests.bench.summary import readme_rows, ten_rows

ROOT: Final = Path(__file__).parents[2]
PAGE: Final = ROOT / "docs" / "design" / "benchmarks.md"
FLOORS_PAGE: Final = ROOT / "docs" / "design" / "performance.md"
CHART: Final = ROOT / "docs" / "images" / "benchmarks.svg"
README: Final = ROOT / "README.md"


def publish(section: str, rows: Sequence[Row], root: Path = ROOT) -> None:
    """Replace a section's table by the one of some rows, and all that is made from it."""
    page = root / PAGE.relative_to(ROOT)
    page.write_text(replaced(page.read_text(), section, as_report(rows)))
    publish_summaries(root)


def publish_summaries(root: Path = ROOT) -> None:
    """Write the summary, the chart and the README's table."""
    for path, text in summaries(root).items():
        path.write_text(text)


def summaries(root: Path = ROOT) -> dict[Path, str]:
    """Return what the files with a summary should contain."""
    page, picture, readme = (root / path.relative_to(ROOT) for path in (PAGE, CHART, README))
    rows = {row.name: row for row in from_table(page.read_text())}
    image = f"![{alternative(rows.values())}](../images/{CHART.name})"
    return {
        page: replaced(page.read_text(), "summary", f"{image}\n\n{ten_rows(rows)}"),
        picture: chart(rows.values()),
        readme: replaced(readme.read_text(), "figures", readme_rows(rows)),
    }


def publish_floors(table: str) -> None:
    """Replace the table of distances by another."""
    FLOORS_PAGE.write_text(replaced(FLOORS_PAGE.read_text(), "floors", table))


def on_page() -> Iterator[tuple[str, float, str]]:
    """Yield name, value and unit of each row that is published."""
    return ((row.name, row.value, row.unit) for row in from_table(PAGE.read_text()))


def replaced(page: str, section: str, table: str) -> str:
    """Return the page with another table in a section. Raises ValueError without its marks."""
    begin, end = f"<!-- begin: {section} -->", f"<!-- end: {section} -->"
    pattern = re.compile(f"{re.escape(begin)}.*?{re.escape(end)}", re.DOTALL)
    if pattern.search(page) is None:
        raise ValueError(f"the page has no section {section}")
    return pattern.sub(lambda _: f"{begin}\n\n{table}\n\n{end}", page)


if __name__ == "__main__":
    publish_summaries()
