"""Runs the lab's guided tour on an 80x24 terminal, and checks that its screens are readable."""

import math
import os
import pty
import re
import signal
import subprocess
import termios
from collections.abc import Iterator
from contextlib import contextmanager

from tests.harness.training.lab_place import TIMEOUT_S

ROWS, COLUMNS = 24, 80
PROMPT = "Press Enter to continue, or Ctrl-C to quit "
_COMMAND = r"(?m)^\$ ((?:.*\\\n)*.*)\n((?:    .*\n)*)"
_CLUTTER = {
    "raw data": r"""[{\[]["'\d\]}]""",
    "a long path": r"(?<![\w/])(/[\w.-]+){3}|(/[\w.-]+){4}",
    "an id": r"\b[a-z0-9]{20,}\b",
    "an internal term": r"(?i)\b(incarnation|epoch|revision|quorum|learner|seal\w*|keyring|KEK|DEK"
    r"|dispatcher|assignment|spec|engine|etcd member|(?<!replication by )raft|errno)\b",
}


@contextmanager
def take_tour(
    command, guess: str, *, plain: bool = True, **options
) -> Iterator[tuple[subprocess.Popen, str]]:
    """Run the lab's tour, typing `guess` at each question; yield the running lab and its output.

    With `plain`, the output has no colour codes.
    """
    terminal, inside = pty.openpty()
    termios.tcsetwinsize(inside, (ROWS, COLUMNS))
    with (
        subprocess.Popen(
            command, stdin=inside, stdout=inside, stderr=inside, start_new_session=True, **options
        ) as lab,
        os.fdopen(terminal, "rb+", buffering=0) as person,
    ):
        os.close(inside)
        try:
            seen = b""
            while not re.search(rb"stays up until Ctrl-C.*/logs\.", seen, re.DOTALL):
                seen += person.read(65_536)
                if seen.endswith(PROMPT.encode()):
                    is_question = seen.splitlines()[-1].startswith(b"Your guess")
                    person.write(f"{guess if is_question else ''}\n".encode())
            text = seen.decode().replace("\r", "")
            yield lab, re.sub(r"\x1b\[[\d;]*m", "", text) if plain else text
        finally:
            lab.send_signal(signal.SIGINT)
            lab.wait(TIMEOUT_S)


def split_steps(seen: str) -> list[str]:
    """Split the tour's output into one screen for each numbered step."""
    return [screen for screen in re.split(r"\n(?=── )", seen) if re.match(r"── \d", screen)]


def list_named_ideas(seen: str) -> set[str]:
    """Return the concepts that the tour's output lists after "Idea:" or "Ideas:"."""
    named = re.findall(r"\bIdeas?: (.*?)\.", " ".join(seen.split()))
    return {idea for ideas in named for idea in ideas.split(", and ")}


def list_commands(screen: str) -> list[tuple[str, str]]:
    """Return each command of a screen as it is printed, and its output."""
    return re.findall(_COMMAND, screen)


def _remove_place_flags(seen):
    """Return the tour as a learner sees it, who needs no flags to keep several labs apart.

    Advised commands repeat those flags. Without them, a command may fit on the line before it.
    """

    def rewrap(found):
        before, command = found[1], found[2] + found[3]
        return before + (" " if len(f"{before} {command}") <= COLUMNS else "\n") + command

    return re.sub(r"(?m)^(.*)\n(`[^`\n]*) --runtime \S+ --port \d+(`.*)", rewrap, seen)


def find_screen_faults(seen: str) -> list[str]:
    """Return the tour's readability faults: oversized screens, raw data and internal terms."""
    seen = _remove_place_flags(seen)
    faults = []
    for screen in re.split(r"\n(?=── )", seen):
        lines = screen.strip("\n").splitlines()
        rows = sum(math.ceil(len(line) / COLUMNS) or 1 for line in lines)
        if rows > ROWS:
            faults.append(f"{rows} rows: {lines[0]}")
    # The first and last screens name real files, and the page's address must stay whole.
    for screen in split_steps(re.sub(r"http://\w+\.localhost\S+", "", seen)):
        faults += [f"too wide: {line}" for line in screen.splitlines() if len(line) > COLUMNS]
        if screen.count("\n  OK ") > 1:
            faults.append(f"more than one line of checks: {screen.splitlines()[0]}")
        # Commands and their output are evidence, and stay as they are.
        # So does the full path in a command that the lab advises.
        text = re.sub(rf"{_COMMAND}|`[^`]*/strongroom lab`", "", screen)
        for kind, pattern in _CLUTTER.items():
            faults += [f"{kind}: {found[0]}" for found in re.finditer(pattern, text)]
    return faults
