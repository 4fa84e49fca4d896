"""The checks of a scale run detect growing memory, late agents and wrong files."""

from dataclasses import replace
from itertools import pairwise

import pytest

from tests.search.scale.findings import (
    RotationTiming,
    Sample,
    compute_delay_s,
    find_late_rotations,
    find_memory_leaks,
    find_wrong_files,
)
from tests.search.scale.options import parse

STEADY = Sample(0.0, 100_000, 200_000, 50, 500, 1.0, 1.0, 0.0, 0.0, 1.0)


def build_samples(*manager_kb: int, every_s: float = 60.0) -> list[Sample]:
    return [
        replace(STEADY, at_s=number * every_s, manager_kb=size)
        for number, size in enumerate(manager_kb)
    ]


def test_memory_growth_at_start_of_run_is_not_reported_as_leak() -> None:
    assert find_memory_leaks(build_samples(50_000, 80_000, 99_000, *[100_000] * 6), []) == []


def test_continuous_memory_growth_of_manager_is_reported_as_leak() -> None:
    (fault,) = find_memory_leaks(build_samples(*range(100_000, 190_000, 10_000)), [])
    assert "the manager's memory grew" in fault


def test_memory_used_for_records_of_secret_deliveries_is_not_reported_as_a_leak() -> None:
    taken = build_samples(*range(100_000, 190_000, 10_000))
    between = [(earlier.at_s + later.at_s) / 2 for earlier, later in pairwise(taken)]
    explained = [RotationTiming(at_s, "db", 1, 5_000, 1.0, 1.0, 0.1, 0.1) for at_s in between]
    assert find_memory_leaks(taken, explained) == []
    assert find_memory_leaks(taken, [replace(rotation, agents=1_000) for rotation in explained])


def test_memory_growth_of_simulator_is_reported_as_leak() -> None:
    grown = [
        replace(sample, simulator_kb=200_000 + number * 20_000)
        for number, sample in enumerate(build_samples(*[100_000] * 9))
    ]
    (fault,) = find_memory_leaks(grown, [])
    assert "the simulator's memory grew" in fault


def test_short_run_is_not_checked_for_memory_leaks() -> None:
    assert find_memory_leaks(build_samples(*range(100_000, 190_000, 10_000), every_s=5.0), []) == []


def test_late_rotation_is_reported_with_secret_version_and_delay() -> None:
    late = RotationTiming(1.0, "db", 3, 12, 4.0, 30.0, 0.1, 6.0)
    (fault,) = find_late_rotations([replace(late, behind_s=4.9), late], 5.0)
    assert "db 3" in fault
    assert "6.00 s" in fault


def test_measured_delivery_delay_excludes_the_time_a_node_waits_for_its_turn_in_a_rollout() -> None:
    acked = {"first": 12.0, "second": 19.0}
    assert compute_delay_s(acked, {"first": 9.5, "second": 16.0}, 9.0) == 3.0
    assert compute_delay_s(acked, {"first": 2.0, "second": 16.0}, 9.0) == 3.0
    assert compute_delay_s(acked, {"first": 9.5, "second": None}, 9.0) == 10.0
    assert compute_delay_s(acked, {"first": 11.0, "second": 11.0}, 9.0) == 10.0
    assert compute_delay_s(acked, {}, 9.0) == 10.0
    assert compute_delay_s({}, {}, 9.0) == 0.0


@pytest.mark.parametrize(
    ("found", "word"),
    [
        ({}, "lacks"),
        ({("a", "web"): {"db": b"old"}}, "other bytes"),
        ({("a", "web"): {"db": b"new", "more": b""}}, "keeps more"),
        ({("a", "web"): {"db": b"new"}, ("b", "web"): {"db": b"new"}}, "b keeps"),
    ],
)
def test_missing_extra_or_outdated_file_is_reported_without_its_value(
    found: dict[tuple[str, str], dict[str, bytes]], word: str
) -> None:
    (fault,) = find_wrong_files({("a", "web"): {"db": b"new"}}, found)
    assert word in fault
    assert "new" not in fault


def test_find_wrong_files_reports_only_differences_and_truncates_a_long_report() -> None:
    wanted = {(f"a{n}", "web"): {"db": b"new"} for n in range(20)}
    assert find_wrong_files(wanted, wanted) == []
    assert find_wrong_files(wanted, {})[-1] == "and 15 more like it"


def test_replay_command_reproduces_options_of_scale_run() -> None:
    words = "--agents 7 --secrets 9 --services 2 --minutes 1.5 --engine etcd --seed 4 --behind 9"
    options = parse(words.split())
    assert parse(options.replay().split()[3:]) == options
    assert parse([]).seed != 0
