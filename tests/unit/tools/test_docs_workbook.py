"""Tests the generated workbook: every exercise is complete, with hints and solutions collapsed."""

import re
from dataclasses import replace
from pathlib import Path

import pytest
from markdown_it import MarkdownIt

from strongroom.lab.tasks.debrief import load_debrief
from strongroom.lab.tasks.registry import TASKS, task_named
from strongroom.lab.tasks.results import Student
from tests.harness.training.lessons import FIVE_IDEAS, LEAKS, list_exercises, read_plan
from tests.harness.training.spoilers import extract_words, list_spoilers
from tools.docs_workbook import exercise_page, index_page, pages
from tools.site.sources import remove_solutions

ROOT = Path(__file__).parents[3]
each_exercise = pytest.mark.parametrize("task", TASKS, ids=lambda task: task.name)


@each_exercise
def test_page_shows_exercise_and_collapses_hints_and_solution(task) -> None:
    page = exercise_page(task)
    shown, _, folded = map(extract_words, page.replace("```console", "").partition("<details"))
    debrief = load_debrief(task.name)
    steps = [text for step in task.steps for text in (step.goal, step.text)]
    for text in (task.title, task.text, task.idea, f"{task.minutes} minutes", *steps):
        assert extract_words(text) in shown
    hints = [hint for _, hint in task.hints]
    for text in (*hints, task.solution, task.lesson, *debrief.sections.values()):
        assert extract_words(text) in folded
    assert re.sub(r"(?s)<details.*?</details>", "", page).rstrip().endswith("## Help")


@each_exercise
def test_workbook_page_built_without_solutions_still_has_hints(task) -> None:
    page = extract_words(remove_solutions(exercise_page(task)).replace("```console", ""))
    assert [text for text in list_spoilers(task) if text in page] == []
    assert all(extract_words(hint) in page for _, hint in task.hints)


@pytest.mark.parametrize(
    ("name", "needs"),
    [
        ("locked-quorum", {"etcd"}),
        ("git-history", {"git"}),
        ("kubernetes-manifest", {"extra"}),
        ("move-it", set()),
    ],
)
def test_workbook_page_lists_the_software_that_its_exercise_needs(name, needs) -> None:
    (line,) = re.findall(r"\*\*Needs:.*", exercise_page(task_named(name)))
    assert set(re.findall(r"\b(?:etcd|git|extra)\b", line)) == needs


def test_workbook_contains_no_ctf_flag() -> None:
    flag = Student("alice", "00" * 32).flag("move-it")
    assert re.fullmatch(pattern := rf"[0-9a-f]{{{len(flag)}}}", flag)
    assert [name for name, render in pages().items() if re.search(pattern, render())] == []


def test_markup_in_exercise_text_is_escaped() -> None:
    text = "<b>a_b_</b> *x* [y](z) `<*>` " + "word - 1. # " * 60
    page = exercise_page(replace(task_named("move-it"), text=text))
    situation = page.partition("## Situation")[2].partition("## Goal")[0]
    rendered = MarkdownIt().render(situation)
    assert re.findall(r"<(\w+)", rendered) == ["p", "code"]
    assert "&lt;b&gt;a_b_&lt;/b&gt; *x* [y](z) <code>&lt;*&gt;</code>" in rendered


def test_workbook_directory_contains_exactly_the_generated_pages() -> None:
    found = {page.relative_to(ROOT).as_posix() for page in (ROOT / "docs/workbook").iterdir()}
    assert found == set(pages())


@pytest.mark.parametrize("lesson", [FIVE_IDEAS, LEAKS])
def test_lesson_plan_and_workbook_index_link_to_the_lessons_exercises_in_order(lesson) -> None:
    linked = re.findall(r"\(\.\./workbook/([\w-]+)\.md\)", read_plan(lesson))
    assert list(dict.fromkeys(linked)) == list_exercises(lesson)
    (line,) = (line for line in index_page().splitlines() if lesson in line)
    assert re.findall(r"\(([\w-]+)\.md\)", line) == list_exercises(lesson)
