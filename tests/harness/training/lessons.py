"""Reads the manual's lesson plans, and finds claims of isolation in teaching texts."""

import re
from pathlib import Path

from tests.harness.documentation.pages import read_section

HOW_TO = Path(__file__).parents[3] / "docs" / "how-to"
HANDOUT = HOW_TO / "handout.html"
FIVE_IDEAS, LEAKS = "lesson-1-the-five-ideas", "lesson-2-leaks"
_ISOLATION = re.compile(
    r"(?i)(?<!not )\bisolat\w+|sandbox|namespaces|own (?:uid|user|tmpfs)\b|'s uid|only root"
)


def read_plan(lesson: str) -> str:
    """Return the rows of a lesson's timetable in docs/how-to/teach-a-class.md."""
    text = read_section(HOW_TO, f"teach-a-class#{lesson}")
    return "\n".join(re.findall(r"(?m)^\| \d+-\d+ .*$", text))


def list_exercises(lesson: str) -> list[str]:
    """Return the exercises that a lesson's table names, in its order."""
    return list(dict.fromkeys(re.findall(r"`([\w-]+)`", read_plan(lesson))))


def find_isolation_claims(text: str) -> list[str]:
    """Return the phrases in `text` that claim that services are isolated from each other."""
    return _ISOLATION.findall(" ".join(text.split()))
