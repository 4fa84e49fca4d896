"""Tests exercises with several steps: how failed checks count, and that texts fit a screen."""

import math
import os
import termios
from contextlib import suppress

import pytest

from strongroom.lab.tasks import verdict
from strongroom.lab.tasks.memory import Memory
from strongroom.lab.tasks.progress import Heard, judge_standing
from strongroom.lab.tasks.registry import TASKS
from strongroom.lab.tasks.task import Task

ROWS, COLUMNS = 24, 80
PROMPT_ROWS = 1
ADDRESS_ROWS = 3
"""The rows that the first screen needs for the sentence with the exercise page's URL."""


def get_stuck_reason(memory: Memory) -> str:
    return judge_standing("alice", Heard(memory.describe_progress("working"), 0), 10, 0).stuck


def test_student_no_longer_counts_as_stuck_after_solving_a_step() -> None:
    memory = Memory("stolen-node", {})
    for _ in range(3):
        memory.record_check({1: ["a member"], 2: ["accepted"], 3: ["in use"]})
    assert get_stuck_reason(memory) == "3 failed checks"

    memory.record_check({1: ["a member"], 2: [], 3: ["in use"]})
    assert memory.step == 1
    assert memory.failed_checks == 3
    assert get_stuck_reason(memory) == ""
    memory.record_check({1: [], 2: [], 3: ["in use"]})
    assert memory.step == 3
    assert memory.failed_checks == 3
    assert memory.solved is False
    assert memory.describe_progress("working").missing == "step 1 is correct; in use"

    for _ in range(3):
        memory.record_check({1: [], 2: [], 3: ["in use"]})
    assert get_stuck_reason(memory) == "3 failed checks"


def read_screen(task: Task, step: int) -> list[str]:
    screen, device = os.openpty()
    termios.tcsetwinsize(device, (ROWS, COLUMNS))
    with os.fdopen(device, "w") as out:
        verdict.write_text(task, step, out, offers_solution=True)
    shown = b""
    with os.fdopen(screen, "rb", buffering=0) as reader, suppress(OSError):  # EIO at the end
        while part := reader.read(4096):
            shown += part
    return shown.decode().strip().splitlines()


@pytest.mark.parametrize("task", TASKS, ids=lambda task: task.name)
def test_text_of_each_step_fits_one_screen(task: Task) -> None:
    for number, step in enumerate(task.steps, 1):
        lines = read_screen(task, number)
        rows = sum(math.ceil(len(line) / COLUMNS) or 1 for line in lines)
        assert rows + PROMPT_ROWS + (ADDRESS_ROWS if number == 1 else 0) <= ROWS, lines
        for command, use in {**task.commands, **step.commands}.items():
            (line,) = [line for line in lines if line.startswith(f"  {command}  ")]
            assert line.endswith(use)
            assert len(line) <= COLUMNS
