"""Asks the learner to predict a step's result, and then shows the correct answer.

A wrong prediction never changes the exit code.
"""

from collections.abc import Sequence
from string import ascii_lowercase

from strongroom.lab.runtime.stage import Idea, Question
from strongroom.lab.terminal.narrator import Narrator, Observation, Verdict


class Predictions:
    """Asks the learner to guess the results of a scenario's steps, and counts right guesses."""

    def __init__(self, narrator: Narrator) -> None:
        self._narrator = narrator
        self._guess = ""
        self._results: list[bool] = []

    def ask(self, question: Question, *, can_be_shown: bool) -> None:
        """Print `question`, and read the learner's guess if the lab is interactive.

        `can_be_shown` says whether this machine can demonstrate the correct result. If it cannot,
        the learner is not asked to guess.
        """
        self._guess = ""
        self._narrator.emphasise(f"Question: {question.text}")
        if not can_be_shown:
            return
        by_letter = dict(zip(ascii_lowercase, question.choices, strict=False))
        self._narrator.output("   ".join(f"{key}) {choice}" for key, choice in by_letter.items()))
        request = f"Your guess: type {'/'.join(by_letter)}. "
        while typed := self._narrator.prompt(request).lower().rstrip(")."):
            matches = [choice for choice in question.choices if choice.startswith(typed)]
            if typed in by_letter or len(matches) == 1:
                self._guess = by_letter.get(typed) or matches[0]
                return
            request = f"Type one letter ({'/'.join(by_letter)}). "

    def answer(self, question: Question, observations: Sequence[Observation]) -> None:
        """Print the correct answer to `question`, with its idea and explanation.

        `observations` are the results of the step's checks. An answer that they do not prove is
        marked as expected, and no guess is scored. If a check failed, there is no answer.
        """
        proven = {seen.check for seen in observations if seen.verdict is Verdict.OK}
        if any(seen.verdict is Verdict.DIFFERS for seen in observations):
            self._narrator.emphasise("No answer: the step did not go as it should.")
            return
        if not proven.issuperset(question.evidence):
            self._narrator.emphasise(f"Expected answer, not shown in this run: {question.answer}.")
        else:
            self._narrator.emphasise(f"Answer: {question.answer}. {self._score_guess(question)}")
        self._narrator.say(f"{_name_ideas(question.ideas)} {question.explanation}")

    def show_score(self) -> None:
        """Print how many of the learner's guesses were right."""
        if self._results:
            self._narrator.say(f"Right guesses: {sum(self._results)} of {len(self._results)}.")

    def _score_guess(self, question: Question) -> str:
        if not self._guess:
            return ""
        is_right = self._guess == question.answer
        self._results.append(is_right)
        return "You were right." if is_right else f"You guessed: {self._guess}."


def _name_ideas(ideas: Sequence[Idea]) -> str:
    if not ideas:
        return ""
    return f"{'Ideas' if len(ideas) > 1 else 'Idea'}: {', and '.join(ideas)}."
