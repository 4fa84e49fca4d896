"""The list of the lab's tasks on its page. The lab itself shows texts, hints and solutions."""

from pathlib import Path

from bench.published import replaced
from strongroom.lab.tasks.registry import TASKS

_PAGE = Path(__file__).resolve().parent.parent / "docs" / "tutorial" / "lab.md"


def lab_page() -> str:
    """Return the lab's page, with one row a task in its list."""
    rows = ["| exercise | title | difficulty | minutes |", "|---|---|---|--:|"]
    rows += [
        f"| `{task.name}` | {task.title} | {task.difficulty} | {task.minutes} |" for task in TASKS
    ]
    return replaced(_PAGE.read_text(), "tasks", "\n".join(rows))
