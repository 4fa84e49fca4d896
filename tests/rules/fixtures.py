"""Fixtures for the checkout's path and the parsed sources of `cluster` and `agent`."""

import ast
from collections.abc import Mapping
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]


@pytest.fixture(scope="session")
def root() -> Path:
    """The root directory of the checkout."""
    return ROOT


@pytest.fixture
def git_clone() -> None:
    """Skip the test outside a git clone, because it needs the list of tracked files."""
    if not (ROOT / ".git").exists():
        pytest.skip("the checks of tracked files need a git clone")


@pytest.fixture(scope="session")
def modules() -> Mapping[str, ast.Module]:
    """Return the parsed hand-written modules of `cluster` and `agent`, keyed by relative path."""
    return {
        path.relative_to(ROOT).as_posix(): ast.parse(path.read_text(), str(path))
        for package in ("cluster", "agent")
        for path in sorted((ROOT / package).rglob("*.py"))
        if "_pb2" not in path.name
    }
