"""Runs the tests that every storage engine must pass, on both raftos and etcd.

    conformance --python PYTHON --etcd ETCD --directory DIR [--only EXPRESSION]

Prints how many tests passed and failed. A test is counted separately if raftos lacks a feature for
it.
"""

import argparse
import os
import sys
from pathlib import Path

import pytest

from strongroom.lab.raftos.tally import FAILED, KINDS, NOT_EXPRESSIBLE, PASSED, Places, Tally

_OPTIONS = (
    *("-p", "no:terminal", "-p", "no:cacheprovider", "-p", "no:faulthandler"),
    *("-o", "addopts=--import-mode=importlib --strict-markers"),
    *("-o", "asyncio_default_fixture_loop_scope=session"),
    *("-o", "asyncio_default_test_loop_scope=session"),
)


def report(tally: Tally) -> str:
    """Format the conformance test results as a table, followed by a list of the failed tests."""
    lines = [f"{'':<16} {'raftos':<7} etcd"]
    for result in (PASSED, FAILED, NOT_EXPRESSIBLE):
        counts = [tally.count(kind, result) for kind in KINDS.values()]
        lines.append(f"{result:<16} {counts[0]:<7} {counts[1]}")
    missing = ", ".join(f"{what} ({count})" for what, count in sorted(tally.missing.items()))
    lines.append(f"raftos has nothing for: {missing}")
    lines += [
        f"{kind} fails: {name}"
        for (kind, name), outcome in sorted(tally.results.items())
        if outcome == FAILED
    ]
    return "\n".join(lines) + "\n"


def main() -> int:
    """Run the conformance tests against raftos and etcd, and print the results."""
    parser = argparse.ArgumentParser(prog="conformance")
    for name in ("--python", "--etcd", "--directory"):
        parser.add_argument(name, type=Path, required=True)
    parser.add_argument("--only", default="", metavar="EXPRESSION", help="as pytest's -k")
    given = parser.parse_args()
    tally = Tally(Places(given.python.absolute(), given.etcd.resolve(), given.directory.resolve()))
    suite = Path(__file__).with_name("suite.py")
    # Options of a surrounding run, such as repeats of what fails, would count tests twice.
    os.environ.pop("PYTEST_ADDOPTS", None)
    code = pytest.main([str(suite), *_OPTIONS, "-k", given.only], plugins=[tally])
    sys.stdout.write(report(tally))
    return 0 if code in {pytest.ExitCode.OK, pytest.ExitCode.TESTS_FAILED} else 1


if __name__ == "__main__":
    sys.exit(main())
