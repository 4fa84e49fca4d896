"""Reads docs/design/threats.md and the tests' `threat` marks.

A row is a table line whose first cell is an id, `| T-07 | claim | mechanism | tests |`. The
mechanism names files in backquotes, `cluster/pki/tls.py` or `cluster/pki/tls.py::server_context`.
"""

import ast
import re
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

_ROW = re.compile(r"^\|\s*(T-\d{2,3})\s*\|(.*)$", re.MULTILINE)
_PATH = re.compile(r"`([\w.-]+(?:/[\w.-]+)+)(?:::(\w+(?:\.\w+)*))?`")


@dataclass(frozen=True, slots=True)
class Place:
    """A source file, and optionally a function, class or constant in it."""

    path: str
    symbol: str | None

    def exists(self, root: Path) -> bool:
        """Return whether the file is there and defines the name."""
        file = root / self.path
        if self.symbol is None:
            return file.exists()
        if not file.is_file():
            return False
        last = re.escape(self.symbol.rpartition(".")[2])
        definition = rf"^\s*(?:async )?(?:def|class) {last}\b|^\s*{last}\b.*="
        return re.search(definition, file.read_text(), re.MULTILINE) is not None


@dataclass(frozen=True, slots=True)
class Row:
    """A row of threats.md: the threat's id, and the code and tests that the row names."""

    threat_id: str
    places: tuple[Place, ...]

    @property
    def mechanisms(self) -> tuple[Place, ...]:
        """The product code that defends against the threat, without the tests."""
        return tuple(place for place in self.places if not place.path.startswith("tests/"))


def parse_threat_rows(text: str) -> list[Row]:
    """Parse the text of threats.md, and return its rows in order."""
    return [Row(match[1], list_places(match[2])) for match in _ROW.finditer(text)]


def list_places(text: str) -> tuple[Place, ...]:
    """Return the files and names that a text mentions in backquotes."""
    return tuple(Place(path, symbol or None) for path, symbol in _PATH.findall(text))


def find_threat_marks(tests: Path) -> dict[str, set[str]]:
    """Return the files that carry `pytest.mark.threat(id)`, by id."""
    found: dict[str, set[str]] = defaultdict(set)
    for path, module in parse_modules_containing("mark.threat", tests):
        for threat_id in find_threat_marks_in(module):
            found[threat_id].add(path.relative_to(tests.parent).as_posix())
    return dict(found)


def parse_modules_containing(word: str, tests: Path) -> Iterator[tuple[Path, ast.Module]]:
    """Yield the path and syntax tree of each test module that contains `word`.

    Filtering first saves seconds of parsing.
    """
    for path in sorted(tests.rglob("test_*.py")):
        if word in (text := path.read_text()):
            yield path, ast.parse(text, str(path))


def find_threat_marks_in(module: ast.Module) -> set[str]:
    """Return the threat ids that one test module is marked with."""
    return {
        argument.value
        for node in ast.walk(module)
        if isinstance(node, ast.Call) and ast.unparse(node.func) == "pytest.mark.threat"
        for argument in node.args
        if isinstance(argument, ast.Constant) and isinstance(argument.value, str)
    }
