r"""Reads, replays and compares transcript files.

    # A comment states the claim that the commands below it show.
    $ cluster managers=1 nodes=1
    $ printf one | strongroom secret create db
    a line of standard output
    | a line of standard output that is empty, or begins with one of # $ ! [ | \
    ! a line of standard error
    \ a remark on the line above: it has no newline, or is written with escapes
    [1]

The last line is the exit code, unless that is 0. `shell.py` lists the commands.
"""

import difflib
import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.harness.transcripts.shell import Shell, TranscriptError, open_shell

TRANSCRIPTS = sorted((Path(__file__).parents[2] / "simulated" / "transcripts").glob("*.txt"))


def check_transcript(path: Path) -> None:
    """Fail if the commands print anything but the recorded lines. `REWRITE=1` records them."""
    rewrite = os.environ.get("REWRITE") == "1"
    if rewrite and os.environ.get("CI"):
        pytest.fail("REWRITE=1 is refused where CI is set, because it accepts any output")
    recorded = path.read_text(encoding="utf-8").splitlines()
    if not recorded or not recorded[0].startswith("# "):
        pytest.fail(f"{path} must begin with a claim, as a comment")
    if not any(line.startswith("$ ") and "strongroom " in line for line in recorded):
        pytest.fail(f"{path} has no strongroom command")
    with open_shell() as shell:
        actual = list(replay(recorded, shell))
    if rewrite:
        path.write_text("\n".join(actual) + "\n", encoding="utf-8")
    elif actual != recorded:
        diff = difflib.unified_diff(recorded, actual, str(path), "actual", lineterm="")
        advice = "If the change is intended, run this test with REWRITE=1 and review the diff."
        pytest.fail("\n".join([*diff, "", advice]), pytrace=False)


def read_commands(path: Path) -> list[tuple[str, list[str]]]:
    """Return each command of a transcript, with the recorded lines of its result."""
    commands: list[tuple[str, list[str]]] = []
    for line in path.read_text(encoding="utf-8").splitlines():
        if line.startswith("$"):
            commands.append((line[1:].strip(), []))
        elif line and not line.startswith("#"):
            commands[-1][1].append(line)
    return commands


def format_result(code: int, stdout: str, stderr: str) -> list[str]:
    """Return the lines that a transcript shows below a command."""
    exit_code = [f"[{code}]"] if code else []
    return [*_format_stream(stdout, ""), *_format_stream(stderr, "! "), *exit_code]


def replay(recorded: list[str], shell: Shell) -> Iterator[str]:
    """Run the commands of a transcript in `shell`, and yield the lines of the new transcript."""
    for number, line in enumerate(recorded, 1):
        if not line or line.startswith(("#", "$")):
            yield line
        if line.startswith("$"):
            try:
                done = shell.run(line[1:].strip())
            except TranscriptError as error:
                raise pytest.fail.Exception(f"line {number}: {error}", pytrace=False) from None
            yield from format_result(done.code, *map(shell.mask, (done.stdout, done.stderr)))


def _format_stream(text: str, prefix: str) -> Iterator[str]:
    if not text:
        return
    for line in text.removesuffix("\n").split("\n"):
        if line.endswith(" ") or not line.isprintable():
            yield from (prefix + ascii(line), r"\ escaped")
        else:
            looks_like_markup = not line or line[0] in "#$![|\\"
            yield ((prefix or ("| " if looks_like_markup else "")) + line).rstrip()
    if not text.endswith("\n"):
        yield r"\ no newline"
