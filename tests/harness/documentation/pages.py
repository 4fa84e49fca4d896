"""Finds the sections of a Markdown page by their GitHub-style anchors."""

import re
from pathlib import Path

_FENCE = re.compile(r"^(```|~~~).*?^\1", re.MULTILINE | re.DOTALL)
_HEADING = re.compile(r"^(#+) +(.*)$", re.MULTILINE)


def make_anchor(title: str) -> str:
    """Return the URL anchor of a Markdown heading."""
    return re.sub(r"[^\w\- ]", "", title.lower()).strip().replace(" ", "-")


def list_headings(text: str) -> list[tuple[int, str, int]]:
    """Return the level, anchor and offset of each Markdown heading outside code blocks."""
    hidden = [match.span() for match in _FENCE.finditer(text)]
    return [
        (len(match[1]), make_anchor(match[2]), match.start())
        for match in _HEADING.finditer(text)
        if not any(start <= match.start() < end for start, end in hidden)
    ]


def read_section(directory: Path, place: str) -> str:
    """Return the text of a page (`nodes`), or of a section and its subsections (`nodes#leases`)."""
    name, _, wanted = place.partition("#")
    text = (directory / f"{name.removesuffix('.md')}.md").read_text()
    if not wanted:
        return text
    found = list_headings(text)
    ((level, start),) = [(level, start) for level, title, start in found if title == wanted]
    ends = [at for other, _, at in found if at > start and other <= level]
    return text[start : min(ends, default=len(text))]
