"""The handout and the lessons agree with the tour, the exercises and the commands' help."""

import re
import sys
from itertools import pairwise

import pytest

from strongroom.cluster.cli.main import main
from strongroom.lab.runtime.stage import Idea
from strongroom.lab.tasks.registry import TASKS
from tests.harness.documentation.pages import section
from tests.harness.training.lessons import (
    FIVE_IDEAS,
    HANDOUT,
    HOW_TO,
    LEAKS,
    list_exercises,
    read_plan,
)


def test_handout_has_the_five_ideas_in_order() -> None:
    headings = re.findall(r"<li><h2>(.*?)</h2>", HANDOUT.read_text())
    assert [heading.lower() for heading in headings] == [idea.lower() for idea in Idea]


def test_handout_has_the_ten_commands_of_the_help_on_a_terminal(capsys, monkeypatch) -> None:
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    main(["--help"])
    listed = re.findall(r"(?m)^  (strongroom.*?)  +(.*)", capsys.readouterr().out.replace("`", ""))
    page = re.sub(r"</?code>", "", HANDOUT.read_text())
    assert len(listed) == 10
    assert re.findall(r"<td>(.*?)</td><td>(.*?)</td>", page) == listed


def test_trainer_has_an_answer_to_each_question() -> None:
    questions = HANDOUT.read_text().partition('class="questions"')[2].count("<li>")
    answers = section(HOW_TO, "teach-a-class#answers-to-the-handout")
    assert len(re.findall(r"(?m)^\d+\. ", answers)) == questions


def test_first_lesson_has_an_exercise_for_each_idea() -> None:
    practised = re.findall(r"\| ([\w ]+) \| exercise `", read_plan(FIVE_IDEAS))
    assert sorted(practised) == sorted(Idea)


@pytest.mark.parametrize("lesson", [FIVE_IDEAS, LEAKS])
def test_lesson_fills_90_minutes_and_gives_each_exercise_its_time(lesson: str) -> None:
    minutes = {task.name: task.minutes for task in TASKS}
    assert set(list_exercises(lesson)) <= set(minutes)
    rows = re.findall(r"(?m)^\| (\d+)-(\d+) (?:.*exercise `([\w-]+)`)?", read_plan(lesson))
    assert (rows[0][0], rows[-1][1]) == ("0", "90")
    assert all(earlier[1] == later[0] for earlier, later in pairwise(rows))
    assert [name for start, end, name in rows if int(end) - int(start) < minutes.get(name, 0)] == []
