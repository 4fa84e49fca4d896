"""What benchmarks say of themselves: targets, tables, and when a response is complete."""

import platform
from collections.abc import Mapping
from pathlib import Path

import pytest

from bench import targets
from bench.commands import LISTED
from bench.generator import complete
from bench.memory import SECRETS
from bench.peers.run import compare, rows_of
from bench.peers.sides import Amount, Work
from bench.published import BESIDE_PEERS, PAGE, replaced
from bench.release import sides
from bench.rows import (
    MEDIAN,
    Row,
    as_report,
    as_table,
    is_optimised,
    percentile,
    processor_of,
)
from bench.run import NAMES
from bench.stage import FULL


def test_a_row_says_whether_its_target_is_met() -> None:
    assert [Row.of(targets.TO_FILE, "ms", [value]).met for value in (15.0, 15.1)] == [True, False]
    ahead = [Row.of(targets.CREATE_MANY_AHEAD, "times", [value]) for value in (2.0, 1.9)]
    assert [row.met for row in ahead] == [True, False]
    assert Row.of("something else", "ms", [1.0]).met is None


def test_a_table_shows_a_missed_target_and_no_empty_column() -> None:
    rows = [Row.of(targets.TO_FILE, "ms", [14.0, 16.0, 1_700.0]), Row.of("reads", "1/s", [2.5])]
    assert as_table(rows).splitlines() == [
        "| what | value | range | n | target |",
        "|---|--:|--:|--:|---|",
        f"| {targets.TO_FILE} | 16 ms | 14\N{EN DASH}1,700 | 3 | ≤ 15: **missed** |",
        "| reads | 2.5/s |  | 1 |  |",
    ]


class Counting:
    """A side that tells how many secrets it has created."""

    name = "counting"
    notes: Mapping[Work, str] = {}

    def __init__(self) -> None:
        self.created = 0

    def sample(self, work: Work, amount: Amount) -> float | None:
        self.created += amount.creates * (work in {Work.CREATE_ALONE, Work.CREATE_TOGETHER})
        return float(self.created)


def test_every_side_lists_a_thousand_secrets_and_no_more() -> None:
    samples = compare([Counting(), Counting()], Amount(5, 5), 3, 1)
    assert samples[Work.LIST, "counting"] == [0.0] * 6
    assert samples[Work.CREATE_TOGETHER, "counting"] == [10.0, 10.0, 20.0, 20.0, 30.0, 30.0]


class Failing(Counting):
    """A side whose failover takes a given time, and that does nothing else."""

    def __init__(self, name: str, seconds: float) -> None:
        self.name, self._seconds = name, seconds

    def sample(self, work: Work, amount: Amount) -> float | None:
        return self._seconds if work is Work.LOSE_LEADER else None


def test_a_side_with_slow_failovers_has_fewer_of_them_and_keeps_its_ratio() -> None:
    sides = [Failing("ours", 0.5), Failing("quick", 3), Failing("slow", 30)]
    rows = rows_of(sides, compare(sides, Amount(5, 5), 1, 7))
    assert [(row.value, row.n) for row in rows] == [(0.5, 7), (3, 7), (30, 3), (6, 7), (60, 3)]


def test_what_could_not_run_has_a_row_that_says_why() -> None:
    row = Row.missing("a peer", "no program")
    assert row.n == 0
    assert row.met is None
    assert "not run: no program" in as_table([row])


def test_a_report_says_whether_its_interpreter_was_built_with_optimisation() -> None:
    assert f"Python {platform.python_version()}" in as_report([])
    plain = {"CONFIG_ARGS": "'--enable-shared'", "PGO_PROF_USE_FLAG": "-fprofile-use"}
    debian = plain | {"PGO_PROF_USE_FLAG": ""}
    asked = plain | {"CONFIG_ARGS": "'--enable-shared' '--enable-optimizations'"}
    assert [is_optimised(build) for build in (plain, debian, asked)] == [False, True, True]


def test_a_report_names_its_processor() -> None:
    cpuinfo = "model\t\t: 85\nmodel name\t: Intel(R) Xeon(R)  Processor @ 2.00GHz\nstepping\t: 7\n"
    assert processor_of(cpuinfo) == "Intel Xeon Processor @ 2.00GHz"
    assert processor_of("CPU part\t: 0xd0c\n") == platform.machine()
    assert as_report([]).startswith(processor_of(Path("/proc/cpuinfo").read_text()))


def test_a_percentile_is_a_sample_and_the_half_is_the_median() -> None:
    samples = [float(number) for number in range(100, 0, -1)]
    assert percentile(samples, 0.99) == 100.0
    assert percentile(samples, 0.5) == 50.5
    assert percentile([3.0, 1.0], MEDIAN) == 2.0
    assert percentile([7.0], 1.0) == 7.0


def test_targets_are_for_what_a_full_run_measures() -> None:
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
def test_a_response_is_complete_with_its_last_byte(response: bytes, whole: bool) -> None:
    assert complete(response) is whole


def test_a_table_is_published_between_its_marks_and_nowhere_else() -> None:
    page = PAGE.read_text()
    for section in (*NAMES, *BESIDE_PEERS):
        written = replaced(page, section, "| first |")
        assert replaced(written, section, "| second |") == replaced(page, section, "| second |")
        assert written.partition("<!-- begin")[0] == page.partition("<!-- begin")[0]
    with pytest.raises(ValueError, match="no section"):
        replaced(page, "nothing", "")
