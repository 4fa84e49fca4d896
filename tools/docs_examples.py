"""Reads command_examples.txt, the examples of the command reference and the man pages."""

import re
from functools import cache
from pathlib import Path
from typing import NamedTuple

_COMMAND = re.compile(r"^\[(.+)\]\n", re.MULTILINE)
_EXAMPLE = re.compile(r"((?:# .*\n)*)((?:[^#\n].*\n)+)")


class Example(NamedTuple):
    """Shell lines, and a sentence without its full stop that says what they do."""

    purpose: str
    script: str


@cache
def load_examples() -> dict[str, list[Example]]:
    """Map each command's full name, such as `strongroom secret ls`, to its examples."""
    _, *parts = _COMMAND.split(Path(__file__).with_name("command_examples.txt").read_text())
    return {
        command: [
            Example(" ".join(comment.replace("# ", "").split()), script.rstrip())
            for comment, script in _EXAMPLE.findall(text)
        ]
        for command, text in zip(parts[::2], parts[1::2], strict=True)
    }
