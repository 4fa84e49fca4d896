"""The benchmark tables, the chart and the README's figures match `bench/published.json`."""

import re
import shutil
from collections import Counter
from xml.etree import ElementTree as ET

import pytest

from bench import targets
from bench.chart import draw_chart
from bench.peers.sides import Work
from bench.published import (
    CHART,
    PAGE,
    PERFORMANCE,
    README,
    ROOT,
    RUNS,
    load_runs,
    publish,
    render_pages,
)
from bench.release.sides import compare
from bench.rows import Row, as_report, as_table
from bench.summary import NOT_MEASURED
from tests.harness.release.releases import PREVIOUS

SVG = "{http://www.w3.org/2000/svg}"


@pytest.fixture
def copy(tmp_path):
    for path in (RUNS, PAGE, PERFORMANCE, CHART, README):
        target = tmp_path / path.relative_to(ROOT)
        target.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(path, target)
    return tmp_path


def read_copy(root, path):
    return (root / path.relative_to(ROOT)).read_text()


def build_comparison(work, unit, ours, peer, theirs, ahead):
    return [
        Row.of(f"{work}: Strongroom", unit, [ours]),
        Row.of(f"{work}: {peer}", unit, [theirs]),
        Row.of(f"{work}: ahead of {peer}", "times", [ahead]),
    ]


def test_pages_and_chart_match_published_benchmark_results():
    stale = [path.name for path, text in render_pages().items() if path.read_text() != text]
    assert stale == [], "run: python -m bench.published"
    assert NOT_MEASURED not in README.read_text()


def test_published_benchmark_rows_are_loaded_back_unchanged(copy):
    rows = [
        Row.of(targets.TO_FILE, "ms", [9.0, 12.5, 14.0], note='a | b {"name": []},'),
        Row.missing("a peer", "no program"),
    ]
    publish("deliveries", rows, copy)
    assert load_runs(copy)["deliveries"].rows == rows


def test_publishing_results_updates_benchmark_page_chart_and_readme(copy):
    work = [
        *build_comparison(Work.CREATE_TOGETHER, "1/s", 1500, "OpenBao", 1000, 1.5),
        *build_comparison(Work.LOSE_LEADER, "s", 0.5, "OpenBao", 3, 6),
        *build_comparison(Work.LOSE_LEADER, "s", 0.5, "OpenBao with default timing", 11, 22)[1:],
        Row.missing("swarm", "needs root"),
    ]
    rest = [
        *build_comparison("resident memory of a server", "MB", 120, "Docker Swarm", 60, 0.5),
        Row.of("resident memory of a server: Strongroom on SQLite", "MB", [90]),
        *build_comparison("idle writes of a server", "MB a day", 100, "OpenBao", 0, 0)[:2],
    ]
    for section, rows in {"socket": [], "programs": [], "peers": work, "rest": rest}.items():
        publish(section, rows, copy)
    page, readme = read_copy(copy, PAGE), read_copy(copy, README)
    assert "| 1,500/s | 1,000/s (1.5) |  |\n" in page
    assert "| 500 ms | 3 s (6); with default timing 11 s (22) |  |\n" in page
    assert "| idle writes of a server | 100 MB a day | 0 MB a day |  |\n" in page
    assert "swarm: not run: needs root." in page
    assert "4 ratios to the peers, from 0.5 to 22. Strongroom is behind in 1 of them" in page
    assert "has the new value | not measured |" in readme
    assert "| 500 ms | 3 s; with default timing 11 s |  |" in readme
    assert "| 120 MB; on SQLite 90 MB |  | 60 MB (0.5) |" in page
    assert "resident memory of a server: 0.5 times Docker Swarm." in read_copy(copy, CHART)


def test_row_names_are_unique_across_tables_of_benchmark_page():
    tables = re.findall(r"<!-- begin: .*?<!-- end: ", render_pages()[PAGE], re.DOTALL)
    names = Counter(re.findall(r"^\| (?!what \|)(.+?) \|", "\n".join(tables), re.MULTILINE))
    assert Work.ROTATE in names
    assert [name for name, count in names.items() if count > 1] == []


def test_missed_target_is_in_the_output_but_the_page_has_only_the_figure(copy):
    rows = [Row.of(targets.TO_FILE, "ms", [16.0])]
    assert "≤ 15: **missed**" in as_report(rows)
    publish("deliveries", rows, copy)
    page = read_copy(copy, PAGE)
    assert f"| {targets.TO_FILE} | 16 ms | 1 |\n" in page
    assert re.findall(r"\b(?:missed|targets?)\b.*\|", page) == []


def test_release_comparison_shows_old_and_new_measurements_and_flags_a_missed_target():
    rows = [
        compare(targets.RESIDENT, "MB", [[110], [100]]),
        compare(targets.FAILOVER, "ms", [[500], [1_000]]),
    ]
    assert as_table(rows).splitlines()[2:] == [
        f"| {targets.RESIDENT} | 1.1 | 1 | ≤ 1.05: **missed** | 110 MB; {PREVIOUS}: 100 MB |",
        f"| failover | 0.5 | 1 | ≤ 1.05: met | 500 ms; {PREVIOUS}: 1,000 ms |",
    ]


@pytest.mark.parametrize("times", [2, 400])
def test_chart_draws_equal_speedup_and_slowdown_as_equal_bars_in_opposite_directions(times):
    rows = [
        Row.of("a: ahead of <x>", "times", [times]),
        Row.of("b: ahead of y", "times", [1 / times]),
    ]
    picture = ET.fromstring(draw_chart(rows))  # noqa: S314  # our own text
    bars = {
        bar.get("class"): (float(bar.get("x", 0)), float(bar.get("width")))
        for bar in picture.iter(f"{SVG}rect")
    }
    (ahead_x, ahead), (behind_x, behind) = bars["ahead"], bars["behind"]
    assert ahead == pytest.approx(behind, abs=0.2)
    assert behind_x + behind == pytest.approx(ahead_x, abs=0.2)
    assert 0 < behind_x < ahead_x < ahead_x + ahead < float(picture.get("width"))
