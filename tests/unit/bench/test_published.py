"""The summary, its chart and the README's figures say what the sections of the benchmarks say."""

import shutil
from xml.etree import ElementTree as ET

import pytest

from tests.bench import targets
from tests.bench.chart import chart
from tests.bench.peers.sides import Work
from tests.bench.published import CHART, PAGE, README, ROOT, publish, summaries
from tests.bench.rows import Row, as_report, from_table
from tests.bench.summary import HEADLINES

SVG = "{http://www.w3.org/2000/svg}"


@pytest.fixture
def copy(tmp_path):
    for path in (PAGE, CHART, README):
        target = tmp_path / path.relative_to(ROOT)
        target.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(path, target)
    return tmp_path


def text_of(root, path):
    return (root / path.relative_to(ROOT)).read_text()


def compared(work, unit, ours, peer, theirs, ahead):
    return [
        Row.of(f"{work}: Strongroom", unit, [ours]),
        Row.of(f"{work}: {peer}", unit, [theirs]),
        Row.of(f"{work}: ahead of {peer}", "times", [ahead]),
    ]


def test_summary_chart_and_readme_agree_with_the_sections():
    stale = [path.name for path, text in summaries().items() if path.read_text() != text]
    assert stale == [], "run: python -m tests.bench.published"
    assert len(HEADLINES) == 10


def test_rows_are_read_back_as_they_were_published():
    rows = [
        Row.of(targets.TO_FILE, "ms", [9.0, 12.5, 14.0], note="a | b"),
        Row.of("large", "bytes", [2e7]),
    ]
    assert from_table(as_report([*rows, Row.missing("a peer", "no program")])) == rows


def test_publishing_a_section_rewrites_summary_chart_and_readme(copy):
    rows = [
        *compared(Work.CREATE_TOGETHER, "1/s", 1500, "OpenBao", 1000, 1.5),
        *compared(Work.LOSE_LEADER, "s", 0.5, "OpenBao", 3, 6),
        *compared(Work.LOSE_LEADER, "s", 0.5, "OpenBao with default timing", 11, 22)[1:],
        *compared("memory, server", "MB", 120, "Docker Swarm", 60, 0.5),
    ]
    publish("socket", [], copy)
    publish("peers", rows, copy)
    page = text_of(copy, PAGE)
    assert "| 1,500/s | 1,000/s (1.5) |  | at least 2 times OpenBao: **missed** |" in page
    assert "| 500 ms | 3 s (6); with default timing 11 s (22) |  |  |" in page
    assert "has the new value | not measured |" in page
    assert "4 ratios to the peers, from 0.5 to 22. Strongroom is behind in 1 of them" in page
    assert "| 120 MB |  | 60 MB |" in text_of(copy, README)
    assert "memory, server: 0.5 times Docker Swarm." in text_of(copy, CHART)


@pytest.mark.parametrize(
    ("ms", "cells"),
    [
        (900, "| 900 ms |  |  | at most 1.5 s: met |"),
        (2000, "| 2 s |  |  | at most 1.5 s: **missed** |"),
    ],
)
def test_summary_says_whether_a_target_is_met(copy, ms, cells):
    publish("fleet", [Row.of(targets.FLEET_LAST, "ms", [ms])], copy)
    assert cells in text_of(copy, PAGE)


@pytest.mark.parametrize("times", [2, 400])
def test_being_behind_is_drawn_as_long_as_being_ahead(times):
    rows = [
        Row.of("a: ahead of <x>", "times", [times]),
        Row.of("b: ahead of y", "times", [1 / times]),
    ]
    picture = ET.fromstring(chart(rows))  # noqa: S314  # our own text
    bars = {
        bar.get("class"): (float(bar.get("x", 0)), float(bar.get("width")))
        for bar in picture.iter(f"{SVG}rect")
    }
    (ahead_x, ahead), (behind_x, behind) = bars["ahead"], bars["behind"]
    assert ahead == pytest.approx(behind, abs=0.2)
    assert behind_x + behind == pytest.approx(ahead_x, abs=0.2)
    assert 0 < behind_x < ahead_x < ahead_x + ahead < float(picture.get("width"))
