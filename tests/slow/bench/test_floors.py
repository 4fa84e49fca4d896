"""Tests the table that compares each operation's time with its floor, the least possible time."""

import math

import pytest

from bench import targets
from bench.distances import (
    HANDSHAKE,
    PATHS,
    WRITE,
    as_table,
    compute_distances,
    extract_values,
    to_milliseconds,
)
from bench.published import PERFORMANCE, load_rows, replace_section
from bench.rows import Row


def test_rates_and_seconds_are_converted_to_milliseconds() -> None:
    assert to_milliseconds(250, "1/s") == 4
    assert to_milliseconds(0.5, "s") == 500
    assert to_milliseconds(3, "ms") == 3
    assert math.isnan(to_milliseconds(3, "MB"))


def test_overhead_ratio_is_measured_time_divided_by_time_of_unavoidable_steps() -> None:
    rows = [Row.of(targets.TO_FILE, "ms", [20.0]), Row.of(WRITE, "1/s", [400.0])]
    (found,) = compute_distances(extract_values(rows))
    assert found.floor_ms == 5.0
    assert found.times == pytest.approx(4.0)
    assert "| 5 | 4.0 |" in as_table([found])


def test_table_prints_thousands_of_milliseconds_without_exponent() -> None:
    rows = [Row.of(targets.FLEET_BACK, "s", [6.0]), Row.of(HANDSHAKE, "ms", [3.0])]
    assert "| 1,500 | 4.0 |" in as_table(compute_distances(extract_values(rows)))


def test_overhead_table_omits_an_operation_whose_baseline_was_not_measured() -> None:
    assert compute_distances(extract_values([Row.of(targets.TO_FILE, "ms", [20.0])])) == []
    missing = [Row.missing(WRITE, "no engine"), Row.of(targets.TO_FILE, "ms", [20.0])]
    assert compute_distances(extract_values(missing)) == []


def test_no_operation_is_listed_twice_in_the_table_of_minimum_possible_times() -> None:
    rows = [path.row for path in PATHS]
    assert len(set(rows)) == len(rows)


def test_table_in_performance_page_matches_published_results() -> None:
    page = PERFORMANCE.read_text()
    found = compute_distances(extract_values(load_rows()))
    assert len(found) == len(PATHS)
    assert replace_section(page, "floors", as_table(found)) == page
