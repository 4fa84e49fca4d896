"""Generates the table of exercises in docs/tutorial/lab.md.

The table has no instructions, hints or solutions, because `strongroom lab` shows those.
"""

from pathlib import Path

from bench.published import replaced
from strongroom.lab.tasks.registry import TASKS

_PAGE = Path(__file__).resolve().parent.parent / "docs" / "tutorial" / "lab.md"


def lab_page() -> str:
    """Return the text of docs/tutorial/lab.md, with its table of exercises brought up to date."""
    rows = ["| exercise | title | difficulty | minutes |", "|---|---|---|--:|"]
    rows += [
        f"| `{task.name}` | {task.title} | {task.difficulty} | {task.minutes} |" for task in TASKS
    ]
    return replaced(_PAGE.read_text(), "tasks", "\n".join(rows))
