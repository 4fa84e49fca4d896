"""A pytest plugin that counts the conformance suite's results for each engine."""

from collections import Counter
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from strongroom.lab.raftos.engine import NotExpressible

PASSED, FAILED, NOT_EXPRESSIBLE = "passed", "failed", "not expressible"
KINDS = {"TestRaftos": "raftos", "TestEtcd": "etcd"}
"""Maps each conformance test class to the name of the storage engine that it tests."""


@dataclass(frozen=True, slots=True)
class Places:
    """The paths that the conformance tests need.

    `python` is an interpreter that has raftos installed. `etcd` is the etcd executable, and
    `directory` is for temporary files.
    """

    python: Path
    etcd: Path
    directory: Path


@dataclass(eq=False)
class Tally:
    """A pytest plugin that records each test's result, and the features that raftos lacks."""

    places: Places
    results: dict[tuple[str, str], str] = field(default_factory=dict)
    missing: Counter[str] = field(default_factory=Counter)

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_makereport(self, item: pytest.Item, call: pytest.CallInfo[None]) -> None:
        """Record the result of a test or of its fixtures."""
        kind = KINDS[item.nodeid.split("::")[1]]
        key = (kind, item.name)
        if call.excinfo is None:
            self.results.setdefault(key, PASSED)
            return
        missing = _find_missing_feature(call.excinfo.value)
        if missing:
            self.missing[missing] += 1
        self.results[key] = NOT_EXPRESSIBLE if missing else FAILED

    def count(self, kind: str, result: str) -> int:
        """Return how many tests ended with `result`. `kind` is the engine: "raftos" or "etcd"."""
        return sum(key[0] == kind and outcome == result for key, outcome in self.results.items())


def _find_missing_feature(error: BaseException) -> str:
    """Return the name of the missing raftos feature that caused `error`, or an empty string.

    The name comes from a `NotExpressible` exception, which may be inside an exception group.
    """
    if isinstance(error, BaseExceptionGroup):
        return next(filter(None, map(_find_missing_feature, error.exceptions)), "")
    return str(error) if isinstance(error, NotExpressible) else ""
