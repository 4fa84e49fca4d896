"""`make mutants` gives mutants stable names, and correctly reports which are killed."""

import sys
from pathlib import Path

import pytest

from tests.search.mutants import targets
from tests.search.mutants.__main__ import judge
from tests.search.mutants.mutations import Mutant, list_mutants
from tests.search.mutants.trials import CannotJudge, open_trial

GUARD = """\
import time

def admits(uses: int | None) -> bool:
    if uses is None:
        return False
    waits = False
    while waits:
        time.sleep(60)
    while uses > 9:
        uses -= 1
    return uses > 0
"""
TEST = """\
from strongroom.guard import admits

def test_guard():
    assert (admits(None), admits(1), admits(10)) == (False, True, True)
"""


@pytest.fixture(scope="module")
def mutants() -> list[Mutant]:
    return targets.list_all_mutants()


def test_mutant_names_are_unique_and_unaffected_by_edits_to_other_lines(
    mutants: list[Mutant],
) -> None:
    assert len({mutant.name for mutant in mutants}) == len(mutants)
    edited = "def other(uses):\n    return uses > 0\n" + GUARD.replace("None:", "None:  # why")
    before, after = (
        {mutant.name for mutant in list_mutants("x.py", text)} for text in (GUARD, edited)
    )
    assert "x.py::admits: uses > 0 => uses >= 0" in before
    assert before < after


def test_same_seed_draws_same_mutants_and_another_seed_draws_others(mutants, seed: int) -> None:
    drawn = targets.draw(mutants, seed, 100)
    assert len(drawn) == 100
    assert set(drawn) == set(targets.draw(mutants[::-1], seed, 100))
    assert drawn != targets.draw(mutants, seed + 1, 100)


def test_mutation_testing_fails_if_more_than_five_non_allowlisted_mutants_survive(
    mutants: list[Mutant],
) -> None:
    harmless = targets.load_harmless()
    listed = next(mutant for mutant in mutants if mutant.name in harmless)
    others = [mutant for mutant in mutants if mutant.name not in harmless]
    assert judge([listed, *others[:5]], 100, 0) == 0
    assert judge(others[:6], 100, 0) == 1


def open_tiny_trial(place: Path, test: str):
    """Create a tiny project in the directory `place`, and open a Trial that mutates it.

    `test` is the source code of the project's only test file.
    """
    (place / "strongroom").mkdir()
    (place / "strongroom/__init__.py").touch()
    (place / "strongroom/guard.py").symlink_to("../guard.py")
    (place / "guard.py").write_text(GUARD)
    (place / "test_guard.py").write_text(test)
    return open_trial(Path(sys.executable), place, "guard.py", [["test_guard.py"]], 1)


def test_mutant_is_killed_by_failing_test_or_timeout_and_otherwise_survives(tmp_path: Path) -> None:
    by_change = {mutant.change: mutant for mutant in list_mutants("guard.py", GUARD)}
    with open_tiny_trial(tmp_path, TEST) as trial:
        trial.check_unmutated()
        assert trial.find_killer(by_change["uses > 0 => uses > 1"]) == "test_guard.py::test_guard"
        assert trial.find_killer(by_change["uses > 9 => uses > 10"]) == ""
        assert trial.find_killer(by_change["uses > 0 => uses >= 0"]) == ""
        trial.processor_s = 0.5
        assert "processor time" in trial.find_killer(by_change["uses -= 1 => pass"])
        trial.wall_s = 0.5
        assert "wall time" in trial.find_killer(by_change["waits = False => waits = True"])
    assert (tmp_path / "guard.py").read_text() == GUARD


@pytest.mark.parametrize(
    "test",
    [
        TEST.replace("(False,", "(True,"),
        f"import pytest\npytestmark = pytest.mark.skip\n{TEST}",
        "",
    ],
    ids=["fails", "is skipped", "is missing"],
)
def test_mutation_run_is_refused_if_tests_fail_skip_or_are_missing_on_unmutated_code(
    tmp_path: Path, test: str
) -> None:
    with open_tiny_trial(tmp_path, test) as trial, pytest.raises(CannotJudge):
        trial.check_unmutated()
