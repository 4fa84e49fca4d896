"""Reads information about processes from /proc."""

from contextlib import suppress
from pathlib import Path


def list_children(pid: int) -> list[int]:
    """Return the pids of a process's children, from all its threads."""
    tasks = Path(f"/proc/{pid}/task")
    return [
        int(word) for task in tasks.iterdir() for word in (task / "children").read_text().split()
    ]


def find_sleeps(uid: int, seconds: int) -> list[int]:
    """Return the pids of a user's processes whose command is `sleep SECONDS`.

    A shell that is about to run this command does not count. Its command line is empty during the
    `exec`, so a test that had found it could conclude that it has ended.
    """
    found = []
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            is_sleep = (process / "cmdline").read_bytes() == b"sleep\0%d\0" % seconds
            if is_sleep and f"Uid:\t{uid}\t" in (process / "status").read_text():
                found.append(int(process.name))
    return found


def read_environments_and_command_lines() -> bytes:
    """Return the environments and command lines of all processes, as far as they are readable."""
    parts = []
    for process in Path("/proc").glob("[0-9]*"):
        for name in ("environ", "cmdline"):
            with suppress(OSError):  # the process has ended, or is another user's
                parts.append((process / name).read_bytes())
    return b"\0".join(parts)
