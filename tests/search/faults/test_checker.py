"""The checker rejects histories with planted errors, and accepts correct histories."""

import itertools
from collections.abc import Sequence
from dataclasses import replace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.search.faults.checker import (
    WatchLog,
    check_watches,
    find_lost_writes,
    is_linearizable,
    shrink_history,
)
from tests.search.faults.history import FOREVER, Operation, Outcome
from tests.search.faults.models import IMPOSSIBLE, State, step


def op(
    number: int,
    action: str,
    start: float,
    end: float,
    argument: str = "",
    result: int | None = None,
    *,
    value: str = "",
    expected: int | None = None,
    error: str = "",
) -> Operation:
    outcome: Outcome = "fail" if error else "unknown" if end == FOREVER else "ok"
    return Operation(
        number, "c", "k", action, argument, expected, start, end,
        outcome, error, result, value,
    )  # fmt: skip


CREATED = op(1, "create", 0, 1, "a", 1)


def test_sequential_rotations_are_linearizable() -> None:
    chain = [CREATED, *(op(n, "rotate", n * 2, n * 2 + 1, f"v{n}", n) for n in range(2, 60))]
    assert is_linearizable([*chain, op(99, "read", 200, 201, result=59, value="v59")])


def test_concurrent_rotations_are_ordered_by_their_version_numbers() -> None:
    both = [op(2, "rotate", 2, 9, "x", 3), op(3, "rotate", 2, 9, "y", 2)]
    assert is_linearizable([CREATED, *both, op(4, "issue", 10, 11, result=3, value="x")])
    assert not is_linearizable([CREATED, *both, op(4, "issue", 10, 11, result=3, value="y")])


def test_history_that_writes_the_same_value_twice_can_be_linearizable() -> None:
    again = op(2, "assign", 2, 9, "a")
    history = [op(1, "assign", 0, 1, "a"), again, op(3, "assign", 3, 4, "b")]
    assert is_linearizable([*history, op(4, "read", 5, 6, result=0, value="a")])


def test_stale_read_is_not_linearizable() -> None:
    history = [CREATED, op(2, "rotate", 2, 3, "b", 2), op(3, "read", 4, 5, result=1, value="a")]
    assert not is_linearizable(history)
    assert is_linearizable([*history[:2], replace(history[2], start=2.5)])


def test_reading_old_value_after_new_value_is_not_linearizable() -> None:
    write = op(2, "rotate", 2, 20, "b", 2)
    new, old = op(3, "read", 3, 4, result=2, value="b"), op(4, "read", 5, 6, result=1, value="a")
    assert not is_linearizable([CREATED, write, new, old])
    assert is_linearizable([CREATED, write, replace(old, start=1.5, end=2.5), new])


def test_two_writes_with_the_same_version_number_are_not_linearizable() -> None:
    """If two acknowledged writes get the same version number, the first write was lost."""
    history = [
        CREATED,
        op(2, "rotate", 2, 3, "b", 2),
        op(3, "rotate", 4, 5, "c", 2),
        op(4, "read", 6, 7, result=2, value="c"),
    ]
    assert not is_linearizable(history)


def test_acknowledged_write_missing_from_the_final_read_is_reported_as_lost() -> None:
    lost = op(2, "rotate", 2, 3, "b", 2)
    assert find_lost_writes([CREATED, lost, op(3, "read", 6, 7, result=1, value="a")]) == [lost]
    assert find_lost_writes([CREATED, lost, op(3, "read", 6, 7, result=2, value="b")]) == []


def test_write_applied_twice_is_not_linearizable() -> None:
    """A resent write that is applied twice is detected, because it creates two versions."""
    history = [CREATED, op(2, "rotate", 2, 3, "b", 2), op(3, "read", 4, 5, result=3, value="b")]
    assert not is_linearizable(history)


def test_sequential_writes_with_decreasing_versions_are_not_linearizable() -> None:
    history = [CREATED, op(2, "rotate", 2, 3, "b", 3), op(3, "rotate", 4, 5, "c", 2)]
    assert not is_linearizable(history)


def test_two_compare_and_set_updates_of_the_same_service_version_cannot_both_succeed() -> None:
    first = op(2, "update", 2, 6, "b", 2, expected=1)
    assert not is_linearizable([CREATED, first, op(3, "update", 3, 7, "c", 2, expected=1)])
    refused = op(3, "update", 3, 7, "c", expected=1, error="stale_version")
    assert is_linearizable([CREATED, first, refused])


def test_conflict_or_not_found_error_that_no_write_explains_is_not_linearizable() -> None:
    refused = op(2, "update", 2, 3, "b", expected=1, error="stale_version")
    assert not is_linearizable([CREATED, refused])
    gone = op(2, "rotate", 2, 3, "b", error="secret_not_found")
    assert not is_linearizable([CREATED, gone])


def test_reading_a_value_after_its_removal_is_not_linearizable() -> None:
    removed = op(2, "remove", 2, 3)
    assert not is_linearizable([CREATED, removed, op(3, "read", 4, 5, result=1, value="a")])
    assert is_linearizable([CREATED, removed, op(3, "read", 4, 5, result=None)])


@pytest.mark.parametrize("seen", [1, 2])
def test_checker_accepts_a_write_with_unknown_outcome_whether_or_not_it_took_effect(seen: int):
    unknown = op(2, "rotate", 2, FOREVER, "b")
    read = op(3, "read", 4, 5, result=seen, value="ab"[seen - 1])
    assert is_linearizable([CREATED, unknown, read])
    assert not is_linearizable([CREATED, replace(unknown, start=6), op(3, "read", 4, 5, result=2)])


def test_read_after_rollback_must_return_the_previous_value() -> None:
    history = [
        CREATED,
        op(2, "update", 2, 3, "b", 2, expected=1),
        op(3, "rollback", 4, 5, result=3),
    ]
    assert is_linearizable([*history, op(4, "read", 6, 7, result=3, value="a")])
    assert not is_linearizable([*history, op(4, "read", 6, 7, result=3, value="b")])


def test_shrinking_a_non_linearizable_history_drops_the_irrelevant_reads() -> None:
    chain = [CREATED, *(op(n, "rotate", n * 2, n * 2 + 1, f"v{n}", n) for n in range(2, 40))]
    reads = [
        op(100 + n, "read", n * 2 + 1.2, n * 2 + 1.4, result=n, value=f"v{n}") for n in range(2, 40)
    ]
    stale = op(999, "read", 41.5, 41.6, result=3, value="v3")
    found = shrink_history([*chain, *reads, stale])
    assert [operation.number for operation in found if operation.action == "read"] == [999]
    assert max(operation.start for operation in found) == stale.start


def is_linearizable_by_brute_force(operations: Sequence[Operation]) -> bool:
    """Decide by brute force whether `operations` are linearizable.

    Every order is tried. An operation with an unknown outcome might never have happened, so orders
    without it are tried too.
    """
    known = [operation for operation in operations if operation.outcome != "unknown"]
    unknown = [operation for operation in operations if operation.outcome == "unknown"]
    for count in range(len(unknown) + 1):
        for chosen in itertools.combinations(unknown, count):
            for order in itertools.permutations([*known, *chosen]):
                if _respects_real_time(order) and _matches_model(order):
                    return True
    return False


def _respects_real_time(order: Sequence[Operation]) -> bool:
    return all(
        not later.end < earlier.start
        for index, earlier in enumerate(order)
        for later in order[index + 1 :]
    )


def _matches_model(order: Sequence[Operation]) -> bool:
    state: State = None
    for operation in order:
        after = step(state, operation)
        if after == IMPOSSIBLE:
            return False
        state = after
    return True


@st.composite
def histories(draw: st.DrawFn) -> list[Operation]:
    made = []
    for number in range(draw(st.integers(1, 5))):
        start = draw(st.integers(0, 8))
        end = draw(st.one_of(st.just(FOREVER), st.integers(start + 1, 10).map(float)))
        action = draw(st.sampled_from(["create", "rotate", "update", "read", "remove", "rollback"]))
        ended: list[Outcome] = ["ok", "ok", "fail"]
        outcome: Outcome = draw(st.sampled_from(ended)) if end != FOREVER else "unknown"
        codes = {"create": "already_exists", "rollback": "conflict", "update": "stale_version"}
        made.append(
            Operation(
                number, "c", "k", action, draw(st.sampled_from("ab")),
                draw(st.sampled_from([None, 1, 2])) if action == "update" else None,
                float(start), end, outcome,
                codes.get(action, "secret_not_found") if outcome == "fail" else "",
                draw(st.sampled_from([None, 1, 2, 3])) if outcome == "ok" else None,
                draw(st.sampled_from(["", "a", "b"])) if action == "read" else "",
            )
        )  # fmt: skip
    return made


@pytest.mark.parametrize("examples", [200, 1500])
def test_linearizability_checker_agrees_with_brute_force(examples: int) -> None:
    @settings(max_examples=examples, deadline=None)
    @given(histories())
    def agrees(history: list[Operation]) -> None:
        assert is_linearizable(history) == is_linearizable_by_brute_force(history)

    agrees()


A, B = (("k1", "x"),), (("k2", "y"),)


def test_checker_accepts_etcd_watches_that_received_the_same_changes() -> None:
    whole = WatchLog("m1", [(1, A), (2, B), (5, A)])
    assert check_watches([whole, WatchLog("m2", [(2, B), (5, A)])]) == []


@pytest.mark.parametrize(
    ("batches", "word"),
    [
        ([(1, A), (5, A)], "missing"),
        ([(1, A), (2, B), (2, B), (5, A)], "came after"),
        ([(2, B), (1, A), (5, A)], "came after"),
        ([(1, A), (2, A), (5, A)], "differently"),
    ],
)
def test_checker_reports_an_etcd_watch_that_skips_repeats_reorders_or_alters_a_change(
    batches: list[tuple[int, tuple[tuple[str, str], ...]]], word: str
) -> None:
    faults = check_watches([WatchLog("m1", [(1, A), (2, B), (5, A)]), WatchLog("m2", batches)])
    assert any(word in fault for fault in faults), faults
