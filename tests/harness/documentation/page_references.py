"""Finds references to pages and sections of the manual in a source tree."""

import ast
import re
from collections.abc import Iterator
from pathlib import Path

from tests.harness.documentation.pages import list_headings

_PLACE = re.compile(r"docs/[\w/-]+\.md(?:#[\w-]+)?")
_SHIPPED = ("agent/**/*", "cluster/**/*", "lab/**/*", "packaging/**/*", "docs/**/*", "tools/*.sh",
    "docker-compose.yml", "Dockerfile", "Makefile")  # fmt: skip


def list_shipped_files(root: Path) -> Iterator[Path]:
    """Yield the text files that users get: code, templates, units, man pages, alerts and docs."""
    for file in (file for pattern in _SHIPPED for file in root.glob(pattern)):
        if file.is_file() and file.suffix != ".png" and "__pycache__" not in file.parts:
            yield file


def find_page_references(file: Path) -> set[str]:
    """Return a file's references to the manual, such as `docs/how-to/nodes.md#leases`."""
    return set(_PLACE.findall(file.read_text().replace(r"\-", "-")))  # man pages escape hyphens


def find_printed_references(file: Path) -> set[str]:
    """Return a file's references to the manual, except in Python docstrings and comments."""
    if file.suffix != ".py":
        return find_page_references(file)
    if "docs/" not in (source := file.read_text()):
        return set()
    nodes = list(ast.walk(ast.parse(source)))
    docstrings = {node.value for node in nodes if isinstance(node, ast.Expr)}
    constants = (node for node in nodes if isinstance(node, ast.Constant))
    texts = (str(node.value) for node in constants if node not in docstrings)
    return {place for text in texts for place in _PLACE.findall(text)}


def reference_exists(root: Path, place: str) -> bool:
    """Return whether the target of a reference such as `docs/page.md#section` exists."""
    name, _, anchor = place.partition("#")
    page = root / name
    if not page.is_file():
        return False
    return not anchor or any(anchor == title for _, title, _ in list_headings(page.read_text()))
