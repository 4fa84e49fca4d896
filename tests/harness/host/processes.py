"""Reads information about processes from /proc."""

from pathlib import Path


def list_children(pid: int) -> list[int]:
    """Return the pids of a process's children, from all its threads."""
    tasks = Path(f"/proc/{pid}/task")
    return [
        int(word) for task in tasks.iterdir() for word in (task / "children").read_text().split()
    ]
