"""Lists an exercise's solution texts, so that tests can check that students do not see them."""

import re

from strongroom.lab.tasks.debrief import load_debrief
from strongroom.lab.tasks.task import Task


def extract_words(text: str) -> str:
    """Return only the words of a text, so that markup and line breaks do not hide a match."""
    return " ".join(re.findall(r"[a-z0-9]+", text.lower()))


def list_spoilers(task: Task) -> list[str]:
    """Return the texts that give away a lab exercise: its solution, lesson and debriefing."""
    debrief = load_debrief(task.name)
    steps = task.solution.split("\n\n")
    return [extract_words(text) for text in (*steps, task.lesson, *debrief.sections.values())]
