"""The handout and the lessons agree with the tour, the exercises and the commands' help."""

import re
import sys
from itertools import pairwise

import pytest

from strongroom.cluster.cli.main import main
from strongroom.lab.runtime.stage import SERVICES, Idea
from strongroom.lab.scenarios import TOPICS, TOUR
from strongroom.lab.tasks.registry import TASKS, task_named
from tests.harness.documentation.pages import read_section
from tests.harness.training.lessons import (
    FIVE_IDEAS,
    HANDOUT,
    HOW_TO,
    LEAKS,
    list_exercises,
    read_plan,
)


def read_handout_part(tag: str, name: str) -> str:
    return re.search(rf'(?ms)^<{tag} id="{name}">(.*?)^</{tag}>', HANDOUT.read_text())[1]


def test_class_handout_shows_each_service_on_the_same_node_as_the_lab_tour() -> None:
    drawn = {
        (service, node)
        for node in re.findall(r'<g id="(\w+)"', HANDOUT.read_text())
        for service in re.findall(r">service (\w+)<", read_handout_part("g", node))
    }
    assert drawn == {(service.name, service.node) for service in SERVICES}


def test_class_handout_lists_the_title_and_topic_of_each_exercise_in_lesson_one() -> None:
    row = r"<code>(.*?)</code></td><td>(.*?)(?: \(.*\))?</td><td>idea (\d)"
    tasks = map(task_named, list_exercises(FIVE_IDEAS))
    assert re.findall(row, read_handout_part("table", "exercises")) == [
        (task.name, task.title, str(list(Idea).index(task.idea) + 1)) for task in tasks
    ]


def test_class_handout_lists_the_five_design_ideas_in_order() -> None:
    headings = re.findall(r"<li><h2>(.*?)</h2>", HANDOUT.read_text())
    assert [heading.lower() for heading in headings] == [idea.lower() for idea in Idea]


def test_class_handout_lists_the_same_ten_commands_as_the_cli_help_text(capsys, monkeypatch):
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    main(["--help"])
    listed = re.findall(r"(?m)^  (strongroom.*?)  +(.*)", capsys.readouterr().out.replace("`", ""))
    page = re.sub(r"</?code>", "", read_handout_part("table", "commands"))
    assert len(listed) == 10
    assert re.findall(r"<td>(.*?)</td><td>(.*?)</td>", page) == listed


def test_tutorial_and_help_list_the_topics_that_a_trainer_can_choose(capsys) -> None:
    table = read_section(HOW_TO.parent, "tutorial/lab#choose-a-claim-or-an-idea")
    numbers = {step: str(number) for number, step in enumerate(TOUR.steps, 1)}
    assert re.findall(r"(?m)^\| `([\w-]+)` \|.*\| ([\d, ]+) \|$", table) == [
        (topic.name, ", ".join(numbers[step] for step in topic.steps)) for topic in TOPICS
    ]
    with pytest.raises(SystemExit):
        main(["lab", "--help"])
    flag = capsys.readouterr().out.rpartition("--only TOPIC")[2].partition("--auto")[0]
    listed = ",".join(re.findall(r"\((.*?)\)", "".join(flag.split())))
    assert listed.split(",") == [topic.name for topic in TOPICS]


def test_teaching_guide_has_solution_for_each_handout_question() -> None:
    questions = HANDOUT.read_text().partition('class="questions"')[2].count("<li>")
    solutions = read_section(HOW_TO, "teach-a-class#answers-to-the-handout")
    assert len(re.findall(r"(?m)^\d+\. ", solutions)) == questions


def test_lesson_one_has_an_exercise_for_each_core_design_idea() -> None:
    practised = re.findall(r"\| ([\w ]+) \| exercise \[`([\w-]+)`", read_plan(FIVE_IDEAS))
    assert sorted(idea for idea, _ in practised) == sorted(Idea)
    assert set(practised) <= {(task.idea, task.name) for task in TASKS}


@pytest.mark.parametrize("lesson", [FIVE_IDEAS, LEAKS])
def test_lesson_plan_totals_90_minutes_and_allows_enough_time_for_each_exercise(lesson: str):
    minutes = {task.name: task.minutes for task in TASKS}
    assert set(list_exercises(lesson)) <= set(minutes)
    rows = re.findall(r"(?m)^\| (\d+)-(\d+) (?:.*exercise \[`([\w-]+)`)?", read_plan(lesson))
    assert any(name for _, _, name in rows)
    assert rows[0][0] == "0"
    assert rows[-1][1] == "90"
    assert all(earlier[1] == later[0] for earlier, later in pairwise(rows))
    assert [name for start, end, name in rows if int(end) - int(start) < minutes.get(name, 0)] == []
