"""Generates docs/workbook from the texts of the exercises, so that they can be read without a lab.

No exercise is set up for this, so no page can contain a flag, or a key that students must find.
Whatever gives an answer away is folded into a block that the students' copy of the site removes.
"""

import re
import textwrap
from collections.abc import Callable, Iterator, Mapping
from functools import partial

from strongroom.lab.runtime.stage import Idea
from strongroom.lab.tasks.debrief import load_debrief
from strongroom.lab.tasks.registry import TASKS
from strongroom.lab.tasks.task import Task
from tests.harness.documentation.pages import make_anchor
from tests.harness.training.lessons import FIVE_IDEAS, LEAKS, list_exercises
from tests.harness.training.walkthroughs import parse_solution
from tools.site.sources import SOLUTION

_NOTICE = "<!-- `make docs` writes this page from lab/tasks; do not edit it. -->"
_LESSONS = {FIVE_IDEAS: "Lesson 1: the five ideas", LEAKS: "Lesson 2: leaks"}
_INTRODUCTION = """\
Each exercise of [the lab](../tutorial/lab.md#solve-exercises) has a page here, which you can read
without running it. The hints, the solution and the debrief are folded. The students' copy of
[the site](../how-to/teach-a-class.md#the-manual-as-a-site) has no solutions or debriefs."""


def pages() -> dict[str, Callable[[], str]]:
    """Map the path of each page of the workbook to the function that returns its text."""
    exercises = {f"docs/workbook/{task.name}.md": partial(exercise_page, task) for task in TASKS}
    return {"docs/workbook/README.md": index_page, **exercises}


def index_page() -> str:
    """Return the workbook's first page: all exercises, and those of each lesson in its order."""
    rows = ["| exercise | title | idea | difficulty | minutes |", "|---|---|---|---|--:|"]
    rows += [
        f"| {_link(task.name)} | {task.title} | {task.idea} | {task.difficulty} | {task.minutes} |"
        for task in TASKS
    ]
    lessons = [
        f"- [{title}](../how-to/teach-a-class.md#{lesson}): "
        + ", ".join(map(_link, list_exercises(lesson)))
        for lesson, title in _LESSONS.items()
    ]
    return _join("# Workbook", _NOTICE, _INTRODUCTION, "\n".join(lessons), "\n".join(rows))


def exercise_page(task: Task) -> str:
    """Return the page of one exercise."""
    return _join(
        f"# {task.title}",
        _NOTICE,
        f"- **Idea:** {_describe_idea(task)}\n"
        f"- **Time:** {task.minutes} minutes, {task.difficulty}\n"
        f"- **Needs:** {', '.join(_list_needs(task))}",
        f"## Start `{task.name}`",  # the site's search finds such names only in a heading
        f"```sh\nstrongroom lab task {task.name}\n```",
        "## Situation",
        _format_paragraph(task.text),
        _format_commands(task.commands),
        "## Goal",
        "`check` says what is still missing of these steps:",
        *_format_steps(task),
        "## Help",
        *_format_hints(task),
        _fold(SOLUTION, "Solution", *_format_solution(task)),
        _fold(SOLUTION, "Debrief", *_format_debrief(task)),
    )


def _link(name: str) -> str:
    return f"[`{name}`]({name}.md)"


def _describe_idea(task: Task) -> str:
    if isinstance(task.idea, Idea):
        return f"[{task.idea}](../explanation/architecture.md#{make_anchor(task.idea)})"
    return task.idea


def _list_needs(task: Task) -> Iterator[str]:
    yield "[the lab](../tutorial/lab.md#what-it-needs)"
    if len(task.managers) > 1:
        yield "etcd"
    yield from task.programs
    if task.needs_lab_extra:
        yield "the package's extra `lab`"
    if task.managers:
        yield "the commands of [your first application](../tutorial/first-application.md)"


def _format_steps(task: Task) -> Iterator[str]:
    if not task.has_step_texts:
        numbered = enumerate(task.steps, 1)
        yield "\n".join(f"{number}. {_capitalise(step.goal)}." for number, step in numbered)
        return
    for number, step in enumerate(task.steps, 1):
        text = _format_paragraph(step.text, lead=f"**{_capitalise(step.goal)}.** ")
        item = textwrap.indent(_join(text, _format_commands(step.commands)), "   ")
        yield f"{number}. {item.strip()}"


def _format_hints(task: Task) -> Iterator[str]:
    for number, (step, hint) in enumerate(task.hints, 1):
        summary = f"Hint {number}" + (f", for step {step}" if len(task.steps) > 1 else "")
        yield _fold("<details>", summary, _format_paragraph(hint))


def _format_solution(task: Task) -> Iterator[str]:
    yield "Only the output that matters is shown, and `...` stands for text left out."
    for step in parse_solution(task.solution):
        yield _format_paragraph(step.reason)
        lines = [line for command, shown in step.commands for line in (f"$ {command}", *shown)]
        yield "\n".join(["```console", *lines, "```"])


def _format_debrief(task: Task) -> Iterator[str]:
    debrief = load_debrief(task.name)
    yield _format_paragraph(task.lesson)
    for heading, text in debrief.sections.items():
        yield _format_paragraph(text, lead=f"**{heading}.** ")
    yield "\n".join(
        f"- [{_escape(entry.name)}]({entry.url}). {_escape(entry.note)}".rstrip()
        for entry in debrief.entries
    )


def _format_commands(commands: Mapping[str, str]) -> str:
    return "\n".join(f"- `{command}` {_escape(use)}" for command, use in commands.items())


def _format_paragraph(text: str, lead: str = "") -> str:
    """Return a text of the lab as Markdown, in lines of at most 120 characters.

    A line does not end inside backticks, or before a word that would start a list or a heading.
    """
    unbreakable = r"`[^`]*`| (?=[-+>#|=]|\d+[.)] )"
    glued = re.sub(unbreakable, lambda match: match[0].replace(" ", "\0"), lead + _escape(text))
    lines = textwrap.wrap(glued, 117, break_long_words=False, break_on_hyphens=False)
    return "\n".join(lines).replace("\0", " ")


def _escape(text: str) -> str:
    """Return `text` on one line, with a backslash before markup that is outside backticks."""
    code_or_markup = r"(`[^`]*`)|[\\*_<\[\]&]"
    return re.sub(code_or_markup, lambda match: match[1] or f"\\{match[0]}", " ".join(text.split()))


def _capitalise(phrase: str) -> str:
    return _escape(phrase[0].upper() + phrase[1:])


def _fold(tag: str, summary: str, *blocks: str) -> str:
    return _join(f"{tag}\n<summary>{summary}</summary>", *blocks, "</details>").rstrip()


def _join(*blocks: str) -> str:
    return "\n\n".join(filter(None, blocks)) + "\n"
