"""Tests the class progress board: access control, and how it detects stuck students."""

import io
import json
import re
import time
from pathlib import Path

import msgspec
import pytest

from strongroom.lab.tasks import board, results
from strongroom.lab.tasks.progress import BODY_LIMIT, Joining, Progress, Report
from strongroom.lab.tasks.results import Class, Student
from tests.unit.features.ui.browser import Browser

WORKING = Progress("rotate", "working")


@pytest.fixture
def file(tmp_path: Path) -> Path:
    with Class.changing(tmp_path / "class.key", creates=True) as group:
        group.add("alice")
    return tmp_path / "class.key"


def open_board(file: Path) -> Browser:
    return Browser(board.application(file), "trainer:8000")


def post(file: Path, path: str, request: Joining | Report) -> dict:
    return json.loads(open_board(file).send("POST", path, msgspec.json.encode(request)).text)


def build_report(student: Student, progress: Progress, *solved: str) -> Report:
    flags = {task: student.flag(task) for task in solved}
    return Report(student.name, student.proof, progress, flags)


@pytest.mark.threat("T-169")
@pytest.mark.control("T-169", without="lab/tasks/results.py::is_code")
def test_joining_requires_the_class_code(file: Path, monkeypatch) -> None:
    for code in ("", "-", Class().code, "é"):
        assert "not the code of the class" in post(file, "/join", Joining(code, "eve"))["error"]
    assert Class.load(file).students == ["alice"]
    typed = Class.load(file).code.upper().replace("-", "")
    assert post(file, "/join", Joining(typed, "bob"))["key"] == Class.load(file).student("bob").key
    monkeypatch.setattr(results, "is_code", lambda *_: True)
    assert post(file, "/join", Joining("", "eve"))["key"]


@pytest.mark.threat("T-169")
@pytest.mark.control("T-169", without="lab/tasks/results.py::is_student")
def test_student_cannot_impersonate_a_classmate(file: Path, monkeypatch):
    group = Class.load(file)
    alice, eve = group.student("alice"), group.student("eve")
    taking, speaking = Joining(group.code, "alice", eve.proof), Report("alice", eve.proof, WORKING)
    assert "this name is taken" in post(file, "/join", taking)["error"]
    assert "not of this class" in post(file, "/report", speaking)["error"]
    copied = Report("alice", alice.proof, WORKING, {"rotate": eve.flag("rotate")})
    assert "does not belong to this student" in post(file, "/report", copied)["error"]
    assert Class.load(file) == group
    assert post(file, "/join", Joining(group.code, "alice", alice.proof))["key"] == alice.key
    monkeypatch.setattr(results, "is_student", lambda *_: True)
    assert post(file, "/join", taking)["key"] == alice.key
    assert not post(file, "/report", speaking)["error"]


@pytest.mark.threat("T-170")
@pytest.mark.control("T-170", without="lab/tasks/board.py::is_trainer")
def test_only_trainer_sees_class_code_and_can_toggle_solutions(file: Path, monkeypatch) -> None:
    group, browser = Class.load(file), open_board(file)
    hostile = Progress("rotate", "working", missing="<script>`<b>`", wants_help=True)
    post(file, "/report", build_report(group.student("alice"), hostile))
    own, guessed = f"/trainer/{group.trainer_token}", f"/trainer/{group.code}"
    public = browser.get("/").text
    assert [word for word in (group.code, group.trainer_token, "help") if word in public] == []
    assert browser.get(guessed).status == 403
    assert browser.send("POST", guessed, b"solutions=off").status == 403
    assert Class.load(file).solutions
    shown = browser.get(own).text
    assert group.code in shown
    assert "asks for help" in shown
    assert "&lt;script&gt;<code>&lt;b&gt;</code>" in shown
    browser.send("POST", own, b"solutions=off")
    assert not Class.load(file).solutions
    monkeypatch.setattr(board, "is_trainer", lambda *_: True)
    browser.send("POST", guessed, b"solutions=on")
    assert Class.load(file).solutions


@pytest.mark.parametrize("path", ["/join", "/report"])
@pytest.mark.parametrize(
    "body", [b"", b"[]", b'{"name": "\xff"}', b'{"x":' + b"[" * 7000, b" " * (BODY_LIMIT + 1)]
)
def test_class_scoreboard_refuses_a_malformed_request(file: Path, path: str, body: bytes) -> None:
    before = file.read_bytes()
    assert open_board(file).send("POST", path, body).status == 400
    assert file.read_bytes() == before


def test_full_class_refuses_new_student(file: Path) -> None:
    with Class.changing(file) as group:
        for number in range(1, results.JOIN_LIMIT):
            group.add(f"student {number}")
    assert "ask the trainer" in post(file, "/join", Joining(group.code, "late"))["error"]


def test_board_lists_stuck_students_first_and_says_why_they_are_stuck() -> None:
    group, now_s = Class(), time.time()
    reports = {
        "busy": (Progress("rotate", "working", 60, hints=2, failed_checks=2), 0),
        "done": (Progress("rotate", "solved", 2000, failed_checks=9, wants_help=True), 900),
        "failing": (Progress("rotate", "working", 120, failed_checks=3), 0),
        "gone": (Progress("rotate", "left", 30), 3000),
        "silent": (Progress("rotate", "working"), 11 * 60),
        "waving": (Progress("rotate", "working", wants_help=True), 0),
    }
    group.add("absent")
    for name, (progress, ago_s) in reports.items():
        group.record(build_report(group.add(name), progress), now_s - ago_s)
    assert [(standing.name, standing.stuck) for standing in group.list_standings(now_s)] == [
        ("waving", "asks for help"),
        ("silent", "over the planned 10 minutes"),
        ("failing", "3 failed checks"),
        ("gone", "left the exercise unsolved"),
        *((name, "") for name in ("absent", "busy", "done")),
    ]
    out = io.StringIO()
    board.write(group, out)
    assert "Stuck:\nwaving   rotate: asks for help\n" in out.getvalue()


def test_board_shows_the_started_exercises_and_how_many_have_solved_each(file: Path) -> None:
    def read_columns() -> list[str]:
        heads = re.findall(r'<th scope="col">(.*?)</th>', open_board(file).get("/").text)
        return [re.sub("<.*?>", "", head) for head in heads[2:]]

    assert read_columns() == []
    with Class.changing(file) as group:
        alice, bob, carol = map(group.add, ("alice", "bob", "carol"))
        group.accept(carol.result("restore"))  # handed in without a report
    post(file, "/report", build_report(alice, Progress("too-much", "left")))
    for student in (alice, bob):
        post(file, "/report", build_report(student, Progress("move-it", "solved"), "move-it"))
    assert read_columns() == ["move-it 2 of 3", "too-much 0 of 3", "restore 1 of 3"]


def test_board_remembers_that_a_student_read_the_solution_after_an_exercise_restart() -> None:
    group = Class()
    before, after = group.add("before"), group.add("after")
    group.record(build_report(before, Progress("rotate", "left", has_read_solution=True)), 0)
    for student in (before, after):
        group.record(build_report(student, Progress("rotate", "solved"), "rotate"), 1)
    group.record(
        build_report(after, Progress("rotate", "solved", has_read_solution=True), "rotate"), 2
    )
    assert group.read_solution == {"before": ["rotate"], "after": []}


def test_class_file_from_release_0_2_0_still_loads(tmp_path: Path) -> None:
    solved = {"alice": {"rotate": "2026-01-01T00:00:00+00:00"}}
    file = tmp_path / "class.key"
    file.write_text(json.dumps({"key": "00" * 32, "students": ["alice"], "solved": solved}))
    assert Class.load(file) == Class("00" * 32, ["alice"], solved)
