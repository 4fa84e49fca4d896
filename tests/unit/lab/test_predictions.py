"""A prediction is answered from what was observed, and never blocks or fails a run."""

import io

import pytest

from strongroom.lab.predictions import Predictions
from strongroom.lab.runtime.stage import Question
from strongroom.lab.scenarios import TOUR
from strongroom.lab.terminal.narrator import Narrator

QUESTION = Question("Can blue read it?", ("yes", "no"), "no", ("kept out",), "It is isolated.")


@pytest.fixture
def play(monkeypatch):
    """Return what plays a step. A check is observed as true or false, or with None not shown."""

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
def test_guess_is_a_letter_or_the_choice_and_anything_else_is_asked_again(play, typed) -> None:
    told, _code = play(typed, {"kept out": True})
    assert told.endswith("Answer: no. You were right.\nIt is isolated.\nRight guesses: 1 of 1.\n")


def test_wrong_guess_does_not_change_the_exit_code(play) -> None:
    told, code = play(b"a\n", {"kept out": True})
    assert told.endswith("You guessed: yes.\nIt is isolated.\nRight guesses: 0 of 1.\n")
    assert code == 0


@pytest.mark.parametrize("typed", [b"\nb\n", b"", b"what"])
def test_enter_and_the_end_of_input_skip_the_guess(play, typed) -> None:
    told, _code = play(typed, {"kept out": True})
    assert told.endswith("Answer: no.\nIt is isolated.\n")


@pytest.mark.parametrize("option", ["waits", "can_be_shown"])
def test_no_guess_is_asked_of_a_script_or_where_no_answer_can_follow(play, option) -> None:
    told, _code = play(b"b\n", {"kept out": True}, **{option: False})
    assert "guess" not in told


@pytest.mark.parametrize(
    "checks",
    [
        {"kept out": None},
        {"kept out": False},
        {"kept out": True, "control": False},
        {"other": True},
    ],
)
def test_what_was_not_observed_is_neither_answered_nor_scored(play, checks) -> None:
    told, _code = play(b"b\n", checks)
    assert told.splitlines()[-1].startswith("No answer: ")
    assert "Answer" not in told


def test_each_step_of_the_tour_has_a_question_that_rests_on_evidence() -> None:
    for step in TOUR.steps:
        assert step.question.answer in step.question.choices
        assert step.question.evidence
