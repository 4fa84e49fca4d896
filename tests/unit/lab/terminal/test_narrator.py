"""Tests how the lab's narrator wraps and condenses its terminal output."""

import io
import os
import pty
import shlex
import subprocess
import termios
from contextlib import suppress
from pathlib import Path

import pytest

from strongroom.lab.terminal.narrator import WIDTH, Narrator
from tests.harness.training.tour import find_screen_faults

WORDS = [f"word{number}" for number in range(60)]


def render_on_terminal(columns: int) -> list[str]:
    """Print long lab messages on a pseudo-terminal that is `columns` wide, and return the lines
    shown.
    """
    terminal, inside = pty.openpty()
    termios.tcsetwinsize(inside, (24, columns))
    with os.fdopen(inside, "w") as out:
        narrator = Narrator(out)
        narrator.step("a step", " ".join(WORDS))
        narrator.not_shown("a check", " ".join(WORDS))
    shown = b""
    with os.fdopen(terminal, "rb", buffering=0) as screen, suppress(OSError):
        while part := screen.read(4_096):  # raises OSError once the closed terminal is empty
            shown += part
    return shown.decode().splitlines()


@pytest.mark.parametrize(("columns", "width"), [(80, 80), (200, WIDTH), (0, WIDTH)])
def test_narration_wraps_at_the_terminal_width_without_cutting_words(
    columns: int, width: int
) -> None:
    lines = [line for line in render_on_terminal(columns) if "\x1b" not in line]
    assert width - len("word60 ") < max(map(len, lines)) <= width
    assert [word for line in lines for word in line.split()][: len(WORDS)] == WORDS


def test_check_result_is_not_wrapped_if_output_is_not_a_terminal() -> None:
    out = io.StringIO()
    Narrator(out).not_shown("a check", " ".join(WORDS))
    assert out.getvalue() == f"  NOT SHOWN a check: {' '.join(WORDS)}\n"


def test_condensed_lab_output_shows_the_details_of_a_step_only_if_a_check_fails() -> None:
    out = io.StringIO()
    narrator = Narrator(out)
    with narrator.condensed({"LAB": Path("/run/lab")}):
        narrator.output("a detail")
        with narrator.highlight():
            narrator.command(["ls", "/run/lab/a b", "/run/label"])
        narrator.observe("ready", seen=["m1", "m2"], expected=["m1", "m2"])
        assert out.getvalue() == "$ ls $LAB/'a b' /run/label\n"
        narrator.observe("a check", seen=False)
    assert "a detail\n  OK        ready: m1 and m2\n  DIFFERS   a check" in out.getvalue()


@pytest.mark.parametrize(
    ("seen", "expected", "text"),
    [
        ([], [], "none"),
        (["m1"], ["m1"], "m1"),
        ({2, 1, 3}, {1, 2, 3}, "1, 2 and 3"),
        ("locked", "locked", "locked"),
        (0, 0, "0"),
        ({"node1": "secure"}, {"node1": "secure"}, "node1 is secure"),
        ([True, False], [True, True], "expected yes and yes; observed yes and no"),
        (["red"], [], "expected none; observed red"),
        (False, True, "this did not hold"),
    ],
)
def test_check_shows_what_it_observed_in_words(seen, expected, text: str) -> None:
    out = io.StringIO()
    Narrator(out).observe("a check", seen=seen, expected=expected)
    assert out.getvalue().endswith(f" a check: {text}\n")


def test_condensed_lab_output_summarises_passed_checks_on_one_line() -> None:
    out = io.StringIO()
    narrator = Narrator(out)
    with narrator.briefly():
        narrator.observe("of an earlier step", seen=True)
    with narrator.condensed({}), narrator.highlight():
        for check in ("kept out by file", "control: root gets in", "kept out by socket"):
            narrator.observe(check, seen=True)
        narrator.not_shown("a debugger", "no root")
    assert out.getvalue().splitlines() == [
        "  NOT SHOWN a debugger: no root",
        "  OK        2 checks and 1 control held",
    ]


def test_condensed_lab_output_omits_the_middle_of_long_command_output() -> None:
    out = io.StringIO()
    narrator = Narrator(out)
    with narrator.condensed({}), narrator.highlight():
        narrator.output("starting\n" + "waiting\n" * 4 + "done\n")
    assert out.getvalue() == "    starting\n    ... 4 lines left out ...\n    done\n"


@pytest.mark.parametrize("last", [["--", "wc", "-c", "a b"], ["--flag", "value"]])
def test_long_command_is_wrapped_and_still_runs_in_a_shell(last: list[str]) -> None:
    for count in range(10, 40):
        out = io.StringIO()
        narrator = Narrator(out)
        with narrator.condensed({"LAB": Path("/run/lab")}), narrator.highlight():
            narrator.command(["printf", "%s,", "/run/lab", *WORDS[:count], *last])
        lines = out.getvalue().splitlines()
        assert max(map(len, lines)) <= WIDTH
        assert shlex.join(last[-3:]) in lines[-1]
        typed = f"LAB=/run/lab; {out.getvalue().removeprefix('$ ')}"
        read = subprocess.check_output(["sh", "-c", typed], text=True)
        assert read.split(",")[:-1] == ["/run/lab", *WORDS[:count], *last]


@pytest.mark.parametrize(
    ("text", "fault"),
    [
        ("line\n" * 24, "25 rows"),
        ("word " * 17, "too wide"),
        ("$ ls\n    " + "word " * 16, "too wide"),
        ("  OK        one\n  OK        another", "more than one line of checks"),
        ('{"refused": 0}', "raw data"),
        ("$ ls /a/b/c\n    /a/b/c\nin /a/b/c", "a long path"),
        ("ready: ['m1']", "raw data"),
        ("in /run/strongroom-lab/m1", "a long path"),
        ("cluster bsw4pqgnr4xssd7azd3isvxixu", "an id"),
        ("key epoch 1", "an internal term"),
    ],
)
def test_readability_check_detects_each_kind_of_badly_formatted_lab_output(text: str, fault: str):
    (found,) = find_screen_faults(f"── 1  A step\n{text}")
    assert found.startswith(fault)
