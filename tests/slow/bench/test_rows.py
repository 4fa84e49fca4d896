"""Tests the benchmarks' targets, tables and sampling, and the load generator's HTTP parsing."""

import platform
from collections.abc import Mapping
from pathlib import Path

import pytest

from bench import targets
from bench.commands import LISTED
from bench.generator import is_complete
from bench.memory import SECRETS
from bench.peers.run import build_rows, compare
from bench.peers.sides import Amount, Work
from bench.published import BESIDE_PEERS, PAGE, replace_section
from bench.release import sides
from bench.rows import (
    MEDIAN,
    Row,
    as_report,
    as_table,
    is_optimised,
    parse_processor,
    percentile,
)
from bench.run import NAMES
from bench.testbed import FULL


def test_benchmark_row_says_whether_its_target_is_met() -> None:
    assert [Row.of(targets.TO_FILE, "ms", [value]).met for value in (15.0, 15.1)] == [True, False]
    ahead = [Row.of(targets.CREATE_MANY_AHEAD, "times", [value]) for value in (2.0, 1.9)]
    assert [row.met for row in ahead] == [True, False]
    assert Row.of("something else", "ms", [1.0]).met is None


def test_table_marks_missed_target_and_omits_empty_columns() -> None:
    rows = [Row.of(targets.TO_FILE, "ms", [14.0, 16.0, 1_700.0]), Row.of("reads", "1/s", [2.5])]
    assert as_table(rows).splitlines() == [
        "| what | value | range | n | target |",
        "|---|--:|--:|--:|---|",
        f"| {targets.TO_FILE} | 16 ms | 14\N{EN DASH}1,700 | 3 | ≤ 15: **missed** |",
        "| reads | 2.5/s |  | 1 |  |",
    ]


class CountingSide:
    """A fake system to run benchmarks against. Instead of a real measurement, each benchmark
    returns the number of secrets created so far.
    """

    name = "counting"
    notes: Mapping[Work, str] = {}

    def __init__(self) -> None:
        self.created = 0

    def sample(self, work: Work, amount: Amount) -> float | None:
        self.created += amount.creates * (work in {Work.CREATE_ALONE, Work.CREATE_TOGETHER})
        return float(self.created)


def test_listing_benchmark_runs_before_other_benchmarks_add_secrets() -> None:
    samples = compare([CountingSide(), CountingSide()], Amount(5, 5), 3, 1)
    assert samples[Work.LIST, "counting"] == [0.0] * 6
    assert samples[Work.CREATE_TOGETHER, "counting"] == [10.0, 10.0, 20.0, 20.0, 30.0, 30.0]


class FailoverSide(CountingSide):
    """A fake system to run benchmarks against. It reports a fixed duration for the failover
    benchmark, and no result for the others.
    """

    def __init__(self, name: str, seconds: float) -> None:
        self.name, self._seconds = name, seconds

    def sample(self, work: Work, amount: Amount) -> float | None:
        return self._seconds if work is Work.LOSE_LEADER else None


def test_failover_benchmark_takes_fewer_samples_of_a_slow_system() -> None:
    sides = [FailoverSide("ours", 0.5), FailoverSide("quick", 3), FailoverSide("slow", 30)]
    rows = build_rows(sides, compare(sides, Amount(5, 5), 1, 7))
    assert [(row.value, row.n) for row in rows] == [(0.5, 7), (3, 7), (30, 3), (6, 7), (60, 3)]


def test_row_of_skipped_benchmark_shows_the_reason() -> None:
    row = Row.missing("a peer", "no program")
    assert row.n == 0
    assert row.met is None
    assert "not run: no program" in as_table([row])


def test_report_states_the_python_version_and_detects_optimised_builds() -> None:
    assert f"Python {platform.python_version()}" in as_report([])
    plain = {"CONFIG_ARGS": "'--enable-shared'", "PGO_PROF_USE_FLAG": "-fprofile-use"}
    debian = plain | {"PGO_PROF_USE_FLAG": ""}
    optimised = plain | {"CONFIG_ARGS": "'--enable-shared' '--enable-optimizations'"}
    assert [is_optimised(build) for build in (plain, debian, optimised)] == [False, True, True]


def test_benchmark_report_states_the_processor_model() -> None:
    cpuinfo = "model\t\t: 85\nmodel name\t: Intel(R) Xeon(R)  Processor @ 2.00GHz\nstepping\t: 7\n"
    assert parse_processor(cpuinfo) == "Intel Xeon Processor @ 2.00GHz"
    assert parse_processor("CPU part\t: 0xd0c\n") == platform.machine()
    assert as_report([]).startswith(parse_processor(Path("/proc/cpuinfo").read_text()))


def test_percentile_returns_an_actual_sample_but_interpolates_the_median() -> None:
    samples = [float(number) for number in range(100, 0, -1)]
    assert percentile(samples, 0.99) == 100.0
    assert percentile(samples, 0.5) == 50.5
    assert percentile([3.0, 1.0], MEDIAN) == 2.0
    assert percentile([7.0], 1.0) == 7.0


def test_workload_sizes_in_benchmark_titles_match_those_of_a_full_run() -> None:
    rotations = sides.FULL.rotations
    sizes = {
        targets.LISTED: LISTED,
        targets.MEMORY_AT_FIRST: SECRETS,
        targets.MANAGER_MEMORY: SECRETS,
        targets.FLEET_LAST: FULL.agents,
        targets.FLEET_BACK: FULL.agents,
        targets.START: FULL.growth_secrets[-1],
        targets.BACKUP: FULL.growth_secrets[-1],
        targets.RESTORE: FULL.growth_secrets[-1],
        targets.SECRETS_GROWTH: FULL.growth_secrets[-1],
        targets.SERVICES_GROWTH: FULL.growth_services[-1],
        targets.DELIVERY: FULL.agents,
        targets.DELIVERY_OF_MANY: FULL.growth_agents[-1],
        targets.IN_GROUPS: FULL.growth_agents[-1],
        targets.SLOWEST_VIEW: f"{FULL.growth_secrets[-1]} secrets, {FULL.agents} nodes",
        targets.AGED_ROTATION: f"{rotations} rotations, over that after {rotations // 10}",
        targets.AGED_MEMORY: rotations,
    }
    assert [name for name, size in sizes.items() if str(size) not in name] == []


@pytest.mark.parametrize(
    ("response", "whole"),
    [
        (b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nhi", True),
        (b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nh", False),
        (b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n", False),
        (b"HTTP/1.1 204 No Content\r\n\r\n", True),
        (b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n2\r\nhi\r\n", False),
        (b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n2\r\nhi\r\n0\r\n\r\n", True),
    ],
)
def test_http_response_counts_as_complete_only_after_its_last_byte(
    response: bytes, whole: bool
) -> None:
    assert is_complete(response) is whole


def test_replace_section_changes_only_text_between_section_markers() -> None:
    page = PAGE.read_text()
    for section in (*NAMES, *BESIDE_PEERS):
        written = replace_section(page, section, "| first |")
        assert replace_section(written, section, "| second |") == replace_section(
            page, section, "| second |"
        )
        assert written.partition("<!-- begin")[0] == page.partition("<!-- begin")[0]
    with pytest.raises(ValueError, match="no section"):
        replace_section(page, "nothing", "")
