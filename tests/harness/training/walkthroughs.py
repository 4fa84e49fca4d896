"""Parses the exercises' solutions, for the workbook and for the tests that type them.

docs/design/lab.md#solutions describes the format.
"""

import re
from dataclasses import dataclass

_COMMAND = r"((?!#)(?:.*\\\n)*.+)\n((?:#> .*\n)*)"
_PARAGRAPH = re.compile(rf"((?:# .*\n)+)((?:{_COMMAND})+)")


@dataclass(frozen=True)
class Paragraph:
    """One step of a solution."""

    reason: str
    commands: list[tuple[str, list[str]]]
    """Each command, with the lines of its output that the solution shows."""


def parse_solution(solution: str) -> list[Paragraph]:
    """Return the steps of a solution; raise ValueError if one lacks its reason or its commands."""
    paragraphs = []
    for text in re.split(r"(?<=\n)\n", solution):
        found = _PARAGRAPH.fullmatch(text)
        if found is None:
            raise ValueError(f"expected a comment and then commands: {text}")
        commands = [
            (command, re.findall(r"#> (.*)", output))
            for command, output in re.findall(_COMMAND, found[2])
        ]
        paragraphs.append(Paragraph(" ".join(re.findall(r"# (.*)", found[1])), commands))
    return paragraphs


def find_missing_line(shown: list[str], output: str) -> str:
    """Return the first line of `shown` that `output` lacks or has out of order, or else "".

    `...` stands for any text within a line. The width of spaces does not matter.
    """
    remaining = (" ".join(line.split()) for line in output.splitlines())
    for line in shown:
        pattern = ".*".join(map(re.escape, " ".join(line.split()).split("...")))
        if not any(re.fullmatch(pattern, real) for real in remaining):
            return line
    return ""
