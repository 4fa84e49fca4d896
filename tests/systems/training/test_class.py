"""Tests a class end to end: the trainer's progress board, joining it, and an exercise's page."""

import re
import shlex
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest

from strongroom.lab.tasks.registry import task_named
from strongroom.lab.tasks.results import Class
from tests.harness.browser.chromium import Tab, chromium_tab
from tests.harness.clusters.dev import Terminal, new_user
from tests.harness.network.ports import find_free_ports
from tests.harness.training.lab_place import (
    TIMEOUT_S,
    LabSandbox,
    create_lab_sandbox,
    run_to_completion,
)

TEXT = "document.querySelector('main')?.innerText"
PAGE = "document.title + document.body.innerText"
SCENE = "document.querySelector('.scene').innerText"


@dataclass(frozen=True)
class Room:
    """A simulated classroom, in which a test runs `strongroom lab` commands as a trainer and as a
    student.
    """

    place: LabSandbox
    port: int

    @property
    def group(self) -> Class:
        return Class.load(self.place.root / "class.key")

    @property
    def student(self) -> tuple[str, str]:
        return "--student", str(self.place.root / "student.key")

    @contextmanager
    def start_board(self, *flags: str) -> Iterator[str]:
        """Start the web server that shows a trainer the students' progress, and yield the text that
        it prints at startup.
        """
        file = ("--file", str(self.place.root / "class.key"))
        command = self.place.command("class", "page", *file, "--listen-port", str(self.port))
        with subprocess.Popen([*command, *flags], stdout=subprocess.PIPE, text=True) as board:
            try:
                yield read_until(board, "Solutions are")
            finally:
                board.terminate()

    def join(self, printed: str, name: str) -> subprocess.CompletedProcess[str]:
        (words,) = re.findall(r"strongroom lab (class join \S+ \S+) NAME", printed)
        return run_to_completion(self.place.command(*words.split(), *name.split(), *self.student))

    def run_task(self, task: str, script: str) -> subprocess.CompletedProcess[str]:
        command = self.place.command("task", task, *self.student)
        return subprocess.run(
            command, input=script, capture_output=True, text=True, timeout=TIMEOUT_S, check=False
        )

    @contextmanager
    def open_task(self, task: str, tab: Tab, *flags: str) -> Iterator[None]:
        """Start a lab exercise, and open its web page in the browser tab."""
        command = self.place.command("task", task, "--page", *flags)
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        with subprocess.Popen(command, **pipes, text=True) as lab:
            try:
                tab.open(read_until(lab, "/enter/").split()[-1])
                wait_for_text(tab, task_named(task).title)
                yield
            finally:
                lab.communicate(timeout=TIMEOUT_S)

    def type(self, script: str) -> None:
        """Run a shell script in the running exercise's directory and environment, as a student
        would in a second terminal. Assert that the script succeeds.
        """
        layout = self.place.layout
        prepare = f". {layout.state}/env; PATH={layout.apps}/words:$PATH; cd {layout.task}\n"
        prepare += "LAB_ENGINE=etcd\n"
        done = run_to_completion(["bash", "-ec", prepare + script])
        assert done.returncode == 0, done


def read_until(process: subprocess.Popen[str], text: str) -> str:
    printed = ""
    while text not in printed:
        line = process.stdout.readline()
        assert line, printed
        printed += line
    return printed


def wait_for_text(tab: Tab, text: str) -> None:
    tab.wait_for(f"document.readyState === 'complete' && {TEXT}.includes({text!r})")


def press(tab: Tab, label: str) -> None:
    buttons = "[...document.querySelectorAll('button, summary')]"
    tab.evaluate(f"{buttons}.find((button) => button.innerText.startsWith({label!r})).click()")


@pytest.fixture
def room() -> Iterator[Room]:
    with create_lab_sandbox() as place:
        yield Room(place, *find_free_ports(1))
        assert place.find_leftovers() == []


@pytest.fixture
def tab(tmp_path: Path) -> Iterator[Tab]:
    with chromium_tab(tmp_path / "profile") as opened:
        yield opened


def test_result_of_an_exercise_solved_offline_reaches_the_trainer_after_reconnecting(room: Room):
    task = task_named("leaked-password")
    with room.start_board("--no-solutions") as printed:
        assert "type your own name" in room.join(printed, "NAME").stderr
        assert room.join(printed, "Zoë Li").returncode == 0
    away = room.join(printed, "Zoë Li")
    assert away.returncode == 2
    assert "cannot be reached" in away.stderr
    done = room.run_task(task.name, f"solution | bash; check\n{task.solution}")
    assert "the trainer has turned solutions off" in done.stderr
    assert "Not solved yet" in done.stdout
    assert "The trainer does not have it yet" in done.stdout
    assert done.returncode == 0
    assert room.group.solved == {}

    with room.start_board() as again:
        assert again == printed
        assert room.join(again, "Zoë Li").returncode == 0
        assert room.run_task("never-revoked", "hint").returncode == 1
    assert list(room.group.solved["Zoë Li"]) == [task.name]
    progress = room.group.heard["Zoë Li"].progress
    assert progress.task == "never-revoked"
    assert progress.state == "left"
    assert progress.hints == 1
    assert progress.missing.startswith("the third party still accepts a stolen key; ")


def test_solved_exercise_prints_no_ctf_flag_if_the_trainer_already_has_the_result(room, tmp_path):
    task = task_named("leaked-password")
    ending = (
        "Solved. Type `exit` to leave this exercise. "
        f"Then start the next one with `strongroom lab task NAME {room.place.flags}`."
    )

    def enter(line: str) -> str:
        terminal.type(f"{line}\n")
        return terminal.read_until("task$ ")

    with new_user(tmp_path) as user:
        with room.start_board() as printed:
            room.join(printed, "alice")
            result = room.group.student("alice").result(task.name)
            command = room.place.command("task", task.name, "--no-page", *room.student)
            terminal = Terminal(user, *command)
            terminal.read_until("task$ ")
            (tmp_path / "solution").write_text(task.solution)
            shown = enter(f"bash {shlex.quote(str(tmp_path))}/solution; check")
            assert result not in shown
            assert "It is on the trainer's board" in shown
            assert " ".join(shown.split()).endswith(ending)
            assert f"CTFd:\n{result}\n" in enter("check | cat")
        shown = enter("check")
        assert result in shown
        assert " ".join(shown.split()).endswith(ending)
        terminal.type("exit\n")
        assert terminal.process.wait(TIMEOUT_S) == 0
        terminal.close()


def test_students_actions_on_the_exercise_page_appear_on_the_trainers_progress_board(
    room: Room, tab: Tab
):
    task = task_named("never-revoked")
    with room.start_board("--no-solutions") as printed:
        room.join(printed, "alice")
        with room.open_task(task.name, tab, *room.student):
            page = tab.evaluate("location.href")
            assert "Lock the thief out" in tab.evaluate(TEXT)
            assert "Whose calls" not in tab.evaluate(TEXT)
            press(tab, "Hint 1")
            wait_for_text(tab, "Whose calls")
            press(tab, "Check")
            wait_for_text(tab, "the third party still accepts a stolen key")
            press(tab, "Ask the trainer")
            wait_for_text(tab, "I no longer need help")
            assert tab.find_accessibility_violations() == []
            tab.evaluate("fetch('/task/solution', {method: 'POST'}).then(() => { done = true; })")
            tab.wait_for("window.done")
            assert not room.group.heard["alice"].progress.has_read_solution
            assert "third-party revoke 1" not in tab.evaluate("document.body.innerHTML")

            tab.open(re.findall(r"http://\S+/trainer/\w+", printed)[0])
            wait_for_text(tab, "Stuck: 1 of 1")
            assert "alice\tasks for help\tnever-revoked\t" in tab.evaluate(TEXT)
            assert "\t1\t1\tthe third party still accepts" in tab.evaluate(TEXT)
            press(tab, "Turn them on")
            wait_for_text(tab, "Solutions are on")

            tab.open(page)
            wait_for_text(tab, "turned solutions off")
            press(tab, "Try again")
            wait_for_text(tab, "third-party revoke 1")
            room.type("third-party revoke 1")
            press(tab, "Check")
            wait_for_text(tab, "Correct: step 1 of 2, lock the thief out")
            assert "Hint 1" not in tab.evaluate(TEXT)
            assert room.group.heard["alice"].progress.failed_checks == 1
            room.type(tab.evaluate("document.querySelector('pre').innerText"))
            tab.wait_for("document.getElementById('keys').innerText.includes('revoked')")
            assert "MITRE" not in tab.evaluate("document.body.innerText")
            press(tab, "Check")
            wait_for_text(tab, "What a secrets manager does not solve")
            wait_for_text(tab, "MITRE")
            wait_for_text(tab, "It is on the trainer's board")
            assert list(room.group.solved["alice"]) == [task.name]
    assert room.group.read_solution == {"alice": [task.name]}
    assert tab.errors == []


def test_command_suggested_on_the_exercise_page_keeps_the_labs_own_flags(room: Room, tab: Tab):
    with room.open_task("rotate", tab):
        room.type(task_named("rotate").solution)
        press(tab, "Check")
        wait_for_text(tab, "--scenario by-itself")
        assert f"strongroom lab --scenario by-itself {room.place.flags}" in tab.evaluate(TEXT)


@pytest.mark.needs_root
@pytest.mark.parametrize(
    ("name", "down"),
    [
        ("restore", "The picture appears when"),
        ("power-loss", "down or locked"),
        ("locked-quorum", "m3"),
    ],
)
def test_exercise_page_works_while_managers_are_down_and_shows_their_recovery(
    room: Room, tab: Tab, name, down
) -> None:
    with room.open_task(name, tab):
        press(tab, "Check")
        wait_for_text(tab, "m1 is still locked" if name == "locked-quorum" else "m1 is not serving")
        assert re.findall(r"(?i)\btask\b|(?<!-)quorum", tab.evaluate(PAGE)) == []
        assert down in tab.evaluate(SCENE)
        room.type(task_named(name).solution)
        tab.wait_for(f"{SCENE}.includes('via m')")
        press(tab, "Check")
        wait_for_text(tab, "Solved.")
        assert tab.find_accessibility_violations() == []
        tab.open(tab.evaluate("location.origin") + "/secrets")
        tab.wait_for("document.querySelector('a[href^=\"/edit/\"]') !== null")
        assert tab.evaluate("document.querySelector('nav a').pathname") == "/task"
