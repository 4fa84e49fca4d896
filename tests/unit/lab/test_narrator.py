"""What the lab tells fits the terminal, and no word is cut."""

import io
import os
import pty
import termios
from contextlib import suppress

import pytest

from strongroom.lab.narrator import WIDTH, Narrator

WORDS = [f"word{number}" for number in range(60)]


def told(columns: int) -> list[str]:
    """Return the lines of a text, and of a claim, on a terminal of this width."""
    terminal, inside = pty.openpty()
    termios.tcsetwinsize(inside, (24, columns))
    with os.fdopen(inside, "w") as out:
        narrator = Narrator(out)
        narrator.step("a step", " ".join(WORDS))
        narrator.not_shown("a claim", " ".join(WORDS))
    shown = b""
    with os.fdopen(terminal, "rb", buffering=0) as person, suppress(OSError):
        while part := person.read(4_096):  # fails at the end: nobody has the terminal any more
            shown += part
    return shown.decode().splitlines()


@pytest.mark.parametrize(("columns", "width"), [(80, 80), (200, WIDTH), (0, WIDTH)])
def test_text_fits_the_terminal(columns: int, width: int) -> None:
    lines = [line for line in told(columns) if "\x1b" not in line]
    assert width - len("word60 ") < max(map(len, lines)) <= width
    assert [word for line in lines for word in line.split()][: len(WORDS)] == WORDS


def test_claim_stays_on_one_line_for_programs() -> None:
    out = io.StringIO()
    Narrator(out).not_shown("a claim", " ".join(WORDS))
    assert out.getvalue() == f"  NOT SHOWN a claim: {' '.join(WORDS)}\n"
