"""Tests the lab's quiz, in which a student predicts the result of a step.

The correct answer comes from what the step observed, and a wrong guess never fails the run.
"""

import io

import pytest

from strongroom.lab.predictions import Predictions
from strongroom.lab.runtime.stage import Question
from strongroom.lab.scenarios import TOUR
from strongroom.lab.terminal.narrator import Narrator

QUESTION = Question("Can blue read it?", ("yes", "no"), "no", ("kept out",), "It is isolated.")


@pytest.fixture
def play(monkeypatch):
    """A function that runs a lab step with a quiz question, and returns its output and exit code.

    Its `checks` argument maps each check's name to its result, or to None for a skipped check.
    """

    def play_step(typed, checks, *, waits=True, can_be_shown=True):
        monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(typed)))
        out = io.StringIO()
        narrator = Narrator(out, waits=waits)
        predictions = Predictions(narrator)
        predictions.ask(QUESTION, can_be_shown=can_be_shown)
        for check, seen in checks.items():
            if seen is None:
                narrator.not_shown(check, "a reason")
            else:
                narrator.observe(check, seen=seen)
        predictions.answer(QUESTION, narrator.observations)
        predictions.show_score()
        return out.getvalue(), narrator.exit_code

    return play_step


@pytest.mark.parametrize("typed", [b"b\n", b" B) \n", b"No\n", b"n\n", b"c\n\xff\nb\n"])
def test_quiz_accepts_a_choices_letter_or_text_and_otherwise_prompts_again(play, typed) -> None:
    output, _code = play(typed, {"kept out": True})
    assert output.endswith("Answer: no. You were right.\nIt is isolated.\nRight guesses: 1 of 1.\n")


def test_wrong_quiz_guess_does_not_change_the_exit_code(play) -> None:
    output, code = play(b"a\n", {"kept out": True})
    assert output.endswith("You guessed: yes.\nIt is isolated.\nRight guesses: 0 of 1.\n")
    assert code == 0


@pytest.mark.parametrize("typed", [b"\nb\n", b"", b"what"])
def test_empty_line_or_end_of_input_skips_a_quiz_question(play, typed) -> None:
    output, _code = play(typed, {"kept out": True})
    assert output.endswith("Answer: no.\nIt is isolated.\n")


@pytest.mark.parametrize("option", ["waits", "can_be_shown"])
def test_quiz_question_is_skipped_if_the_lab_is_unattended_or_the_step_cannot_run(play, option):
    output, _code = play(b"b\n", {"kept out": True}, **{option: False})
    assert "guess" not in output


@pytest.mark.parametrize("checks", [{"kept out": None}, {"other": True}])
def test_unproven_answer_is_explained_as_expected_and_is_not_scored(play, checks) -> None:
    output, _code = play(b"b\n", checks)
    assert output.endswith("Expected answer, not shown in this run: no.\nIt is isolated.\n")


@pytest.mark.parametrize("checks", [{"kept out": False}, {"kept out": True, "control": False}])
def test_quiz_guess_is_not_scored_unless_the_lab_step_passes_its_checks(play, checks) -> None:
    output, _code = play(b"b\n", checks)
    assert output.splitlines()[-1].startswith("No answer: ")
    assert "Answer" not in output


def test_every_quiz_question_has_a_correct_choice_backed_by_lab_checks() -> None:
    for step in TOUR.steps:
        assert step.question.answer in step.question.choices
        assert step.question.evidence
