"""Tests students' results: per-student CTF flags, the class board, and the export for CTFd."""

import csv
import io
import json
import stat
from pathlib import Path
from urllib.parse import urlencode

import pytest

from strongroom.lab.tasks import board, ctfd
from strongroom.lab.tasks.registry import TASKS
from strongroom.lab.tasks.results import Class, Student
from strongroom.lab.terminal.shell import LabError
from tests.unit.features.ui.browser import Browser, PageResponse

HOSTILE = '<script>alert(1)</script> & "co"'


@pytest.fixture
def group() -> Class:
    group = Class()
    for name in ("alice", HOSTILE):
        group.add(name)
    return group


def test_ctf_flag_matches_the_documented_hmac() -> None:
    """CTF flags must stay valid across lab updates, so they are compared with fixed values that
    openssl computed.
    """
    alice = Class(key="00" * 32).add("alice")
    assert alice.key == "4cdbb6d2e7502ccff5ef671135e938b4ef01e286f47369cd55ec14586a2688d8"
    assert (
        alice.flag("rotate") == "64344333ea077879e81e523a44ff612e57ddbd088507432b20229ede9c93acbe"
    )


def test_ctf_flag_counts_once_and_only_for_the_student_and_exercise_it_was_made_for(
    group: Class, tmp_path: Path
):
    file = tmp_path / "student.key"
    file.write_text(f"{group.student('alice')}\n")
    alice = Student.load(file)
    line = alice.result("rotate")
    flag = line.split()[0]
    for forged in (f"{flag} rotate {HOSTILE}", f"{flag} restore alice", f"{'0' * 64} rotate alice"):
        with pytest.raises(LabError, match="does not belong to this student"):
            group.accept(forged)
    for strange in ("", "x", f"{flag} rotate", f"{flag} nonsense alice", f"{flag} rotate eve"):
        with pytest.raises(LabError, match="does not name a student and an exercise"):
            group.accept(strange)
    assert group.solved == {}
    assert group.accept(f"{line}\n") == ("alice", "rotate")
    first = dict(group.solved["alice"])
    group.accept(line)
    assert group.solved == {"alice": first}


@pytest.mark.parametrize("name", ["", " alice", "a\nb", "\x1b[2J", "\u202eecila", "a" * 65])
def test_blank_overlong_or_unprintable_student_name_is_refused(group: Class, name: str) -> None:
    with pytest.raises(LabError, match="is not a valid name"):
        group.add(name)


@pytest.mark.parametrize("line", ["", "alice", "zz alice", f"{'g' * 64} alice", "0" * 64])
def test_malformed_student_key_file_is_refused(line: str, tmp_path: Path) -> None:
    file = tmp_path / "student.key"
    file.write_text(line)
    with pytest.raises(LabError, match=r"student\.key does not contain a student's line"):
        Student.load(file)


def test_student_key_file_is_read_with_a_byte_order_mark_but_not_in_utf_16(
    group: Class, tmp_path: Path
) -> None:
    file, alice = tmp_path / "student.key", group.student("alice")
    file.write_bytes(f"{alice}\r\n".encode("utf-8-sig"))
    assert Student.load(file) == alice
    file.write_bytes(f"{alice}\r\n".encode("utf-16"))
    with pytest.raises(LabError, match=r"student\.key is not UTF-8"):
        Student.load(file)


def test_class_file_round_trips_and_has_mode_0600(group: Class, tmp_path: Path) -> None:
    file = tmp_path / "class.key"
    with pytest.raises(LabError, match="there is no class yet"):
        Class.load(file)
    group.accept(group.student("alice").result("rotate"))
    group.save(file)
    group.save(file)
    assert Class.load(file) == group
    assert stat.S_IMODE(file.stat().st_mode) == 0o600


def test_terminal_board_marks_and_counts_solved_exercises(group: Class) -> None:
    group.accept(group.student("alice").result(TASKS[1].name))
    out = io.StringIO()
    board.write(group, out)
    table, _, legend = out.getvalue().partition("\n\n")
    _head, alice, other = table.splitlines()
    assert legend.splitlines()[1].split() == ["2", TASKS[1].name]
    assert alice.split() == ["alice", ".", "x", *["."] * (len(TASKS) - 2), "1"]
    assert other.startswith(HOSTILE)


def hand_in(browser: Browser, line: str) -> PageResponse:
    return browser.send("POST", "/hand-in", urlencode({"line": line}).encode())


def test_class_scoreboard_escapes_html_in_student_names(group: Class, tmp_path: Path) -> None:
    file = tmp_path / "class.key"
    group.save(file)
    browser = Browser(board.application(file), "trainer:8000")
    assert "solved" not in browser.get("/").text.partition("<tbody>")[2]
    entered = hand_in(browser, group.student(HOSTILE).result("rotate"))
    assert entered.status == 200
    shown = browser.get("/")
    assert shown.text.partition("<tbody>")[2].count("solved") == 1
    for seen in (entered, shown):
        assert "<script" not in seen.text
        assert "&lt;script&gt;alert(1)&lt;/script&gt; &amp;" in seen.text
        assert "default-src 'none'" in seen.headers["content-security-policy"]
    assert set(Class.load(file).solved) == {HOSTILE}


@pytest.mark.parametrize("line", ["nonsense", "x" * (board.BODY_LIMIT + 1), "\udcff\x00"])
def test_class_scoreboard_refuses_a_malformed_exercise_result(
    group: Class, tmp_path: Path, line: str
):
    file = tmp_path / "class.key"
    group.save(file)
    browser = Browser(board.application(file), "trainer:8000")
    refused = browser.send("POST", "/hand-in", b"line=" + line.encode(errors="surrogateescape"))
    assert refused.status == 400
    assert (
        "Not recorded: the line does not name a student and an exercise of this class"
        in refused.text
    )
    assert Class.load(file) == group


def test_ctfd_export_lists_every_exercise_with_the_flags_of_all_students(group: Class) -> None:
    """The export must have the columns and the JSON fields that CTFd's import expects."""
    out = io.StringIO()
    ctfd.write(group, out)
    rows = list(csv.DictReader(io.StringIO(out.getvalue())))
    assert [row["name"] for row in rows] == [task.title for task in TASKS]
    columns = "name,description,category,value,type,state,max_attempts,flags,tags,hints,type_data"
    assert out.getvalue().splitlines()[0] == columns
    for row, task in zip(rows, TASKS, strict=True):
        flags = {flag["content"] for flag in json.loads(row["flags"])}
        assert flags == {group.student(name).flag(task.name) for name in group.students}
        assert len(json.loads(row["hints"])) == len(task.hints)
        assert all(
            hint["content"] and hint["cost"] < int(row["value"])
            for hint in json.loads(row["hints"])
        )
