"""When an exercise ends, it restores the terminal and says how to start the next exercise."""

import os
import re
import shlex
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from strongroom.lab.tasks.registry import TASKS
from tests.harness.clusters.dev import Terminal, User, user
from tests.harness.clusters.running import wait_until
from tests.harness.training.lab_place import LabSandbox, create_lab_sandbox
from tests.harness.training.tour import COLUMNS

__all__ = ["user"]  # fixtures

FIRST, SECOND = TASKS[:2]
OUTSIDE, INSIDE = "ready> ", "task$ "


@pytest.fixture
def place() -> Iterator[LabSandbox]:
    with create_lab_sandbox() as made:
        yield made


@pytest.fixture
def terminal(user: User) -> Iterator[Terminal]:
    """Yield a pseudo-terminal that runs the shell dash. Bash would hide bugs here, because it
    repairs terminal settings that a program has left broken.
    """
    opened = Terminal(user, "dash", "-i", env=user.environment | {"PS1": OUTSIDE})
    opened.read_until(OUTSIDE)
    enter(opened, f"stty columns {COLUMNS}", OUTSIDE)
    yield opened
    opened.close()


def enter(terminal: Terminal, line: str, prompt: str) -> str:
    terminal.type(f"{line}\n")
    return terminal.read_until(prompt)


def build_start_command(place: LabSandbox, name: str) -> str:
    return shlex.join(place.command("task", name, "--no-page"))


def test_solved_exercise_prints_the_commands_that_start_the_next_exercise(place, terminal) -> None:
    enter(terminal, build_start_command(place, FIRST.name), INSIDE)
    (place.root / "solution").write_text(FIRST.solution)
    shown = enter(terminal, f"bash {place.root}/solution; check", INSIDE)
    _, verdict, advice = shown.rpartition("\nSolved. Type `exit`")
    assert verdict, shown
    assert f"`strongroom lab task {SECOND.name} {place.flags}`" in advice
    assert "Type `exit`" not in enter(terminal, "check | cat", INSIDE)

    for early in (build_start_command(place, SECOND.name), shlex.join(place.command("reset"))):
        assert re.findall("`.*?`", enter(terminal, early, INSIDE)) == ["`exit`"]
    enter(terminal, "exit", OUTSIDE)
    assert SECOND.title in enter(terminal, build_start_command(place, SECOND.name), INSIDE)
    enter(terminal, "exit", OUTSIDE)
    assert place.find_leftovers() == []


@pytest.mark.parametrize(
    ("victim", "job"),
    [("lab", ""), ("lab", "stty -echo; echo $((6 * 7)); sleep 999"), ("shell", "")],
)
def test_terminal_settings_are_restored_after_an_exercise_is_killed(
    place, terminal, victim: str, job: str
):
    def read_settings() -> str:
        return enter(terminal, "stty -g", OUTSIDE).split()[-1]

    before = read_settings()
    enter(terminal, build_start_command(place, FIRST.name), INSIDE)
    shell, lab = map(int, enter(terminal, "echo $$ $PPID", INSIDE).split()[-2:])
    if job:
        enter(terminal, job, "42\n")
        children = Path(f"/proc/{shell}/task/{shell}/children")
        wait_until(children.read_text, "the job runs")
    if victim == "lab":
        os.kill(lab, signal.SIGTERM)
    else:
        os.kill(shell, signal.SIGKILL)
    terminal.read_until(OUTSIDE)
    assert read_settings() == before
    wait_until(lambda: place.find_leftovers() == [], "nothing is left")
