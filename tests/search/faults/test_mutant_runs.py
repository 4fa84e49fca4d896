"""Tests when a planted bug counts as found, given the result of the same run without the bug."""

import json
from pathlib import Path

import pytest

from tests.search.faults import mutant_runs
from tests.search.faults.mutant_runs import (
    Control,
    Run,
    RunOptions,
    Trials,
    Weight,
    classify_violation,
    load,
    record,
)

FIRST, SECOND = (RunOptions(seed, 0.75, "kill-one") for seed in (1, 2))
PASSES = Run(0)
NEVER_IDLE = Run(1, ("it does not come to rest: m3 serves",))
PROMISE = Run(1, ("it does not come to rest: m3 serves", "secret:s0 is not linearizable; so:"))
BROKEN = Run(
    1,
    ("the observer broke: ValueError: no", "node:n1: the search took too long; nothing is proven"),
)


class FakeRunner:
    """A fake runner that returns predefined results and records its calls."""

    def __init__(self, ends: dict[tuple[str, RunOptions], Run]) -> None:
        self.ends = ends
        self.runs: list[tuple[str, RunOptions]] = []

    def __call__(self, name: str, options: RunOptions) -> Run:
        self.runs.append((name, options))
        return self.ends[name, options]


@pytest.mark.parametrize(
    ("bug", "control", "found"),
    [
        (PROMISE, PASSES, True),
        (PROMISE, NEVER_IDLE, True),
        (PROMISE, PROMISE, False),
        (PROMISE, BROKEN, False),
        (PROMISE, Run(2), False),
        (NEVER_IDLE, PASSES, True),
        (NEVER_IDLE, NEVER_IDLE, False),
        (NEVER_IDLE, PROMISE, False),
        (BROKEN, PASSES, False),
        (Run(1), PASSES, False),
        (PASSES, PASSES, False),
    ],
)
def test_planted_bug_counts_as_found_only_if_the_failure_disappears_without_the_bug(
    bug: Run, control: Run, found: bool
):
    planned = FakeRunner({("bug", FIRST): bug, ("", FIRST): control})
    result = Trials(planned, "c0ffee1").try_bug("bug", [FIRST])
    assert result.found is found
    assert ("found" in result.describe()) is found
    assert result.to_json()["found"] is found


def test_planted_bug_report_quotes_a_violated_guarantee_rather_than_a_mere_timeout() -> None:
    planned = FakeRunner({("bug", FIRST): PROMISE, ("", FIRST): PASSES})
    result = Trials(planned, "c0ffee1").try_bug("bug", [FIRST])
    assert result.violation == "secret:s0 is not linearizable; so:"
    assert result.violations == 2
    assert result.weight is Weight.PROMISE
    assert result.control is Control.PASSED
    assert result.options == "--seed 1 --minutes 0.75 --only kill-one"
    assert "control passed" in result.describe()


def test_next_seed_is_tried_if_first_seed_does_not_find_the_planted_bug() -> None:
    ends = {("bug", FIRST): NEVER_IDLE, ("", FIRST): NEVER_IDLE}
    ends |= {("bug", SECOND): NEVER_IDLE, ("", SECOND): PASSES}
    result = Trials(FakeRunner(ends), "c0ffee1").try_bug("bug", [FIRST, SECOND])
    assert result.found
    assert "--seed 2" in result.options


def test_bug_free_baseline_is_run_once_for_all_planted_bugs() -> None:
    names = ("one", "two", "three")
    ends = {(name, FIRST): PROMISE for name in names} | {
        ("", FIRST): PASSES,
        ("none", FIRST): PASSES,
    }
    planned = FakeRunner(ends)
    trials = Trials(planned, "c0ffee1")
    assert not trials.try_bug("none", [FIRST]).found
    assert ("", FIRST) not in planned.runs
    assert all(trials.try_bug(name, [FIRST]).found for name in names)
    assert planned.runs.count(("", FIRST)) == 1


def test_violations_in_fault_test_output_are_parsed_and_classified_by_severity() -> None:
    printed = "built\n\nVIOLATION a is not linearizable; so:\n  read 1\n\nVIOLATION b's store: no\n"
    assert Run.of(1, printed).violations == ("a is not linearizable; so:", "b's store: no")
    assert classify_violation("m1 is not ready: it waits") is Weight.UNREST
    assert classify_violation("not converged: n1 lacks a file") is Weight.UNREST


def test_results_of_planted_bug_runs_are_saved_only_if_the_tested_code_was_committed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    recorded = tmp_path / "mutants.json"
    recorded.write_text(json.dumps({"old": {"violation": "before", "options": "--seed 2"}}))
    monkeypatch.setattr(mutant_runs, "RECORDED", recorded)
    good = Trials(FakeRunner({("bug", FIRST): PROMISE, ("", FIRST): PASSES}), "c0ffee1")
    result = good.try_bug("bug", [FIRST]).to_json()
    (tmp_path / "bad.json").write_text(
        json.dumps({"bug": result | {"commit": "c0ffee1 with changes"}})
    )
    with pytest.raises(ValueError, match="bug was"):
        record(tmp_path / "bad.json")
    assert set(load()) == {"old"}
    (tmp_path / "good.json").write_text(json.dumps({"bug": result}))
    record(tmp_path / "good.json")
    assert set(load()) == {"old", "bug"}
    missed = (
        Trials(FakeRunner({("bug", FIRST): PASSES}), "c0ffee2").try_bug("bug", [FIRST]).to_json()
    )
    (tmp_path / "missed.json").write_text(json.dumps({"bug": missed}))
    record(tmp_path / "missed.json")
    assert load()["bug"]["found"] is False
