"""Limits how many modules each command imports, as a machine-independent measure of start-up time.

The limits are the current counts, plus a margin for other Python versions. Strongroom's own modules
have no limit, so that splitting a source file never fails these tests.
"""

import json
import subprocess
import sys
from collections import Counter
from typing import Final

import pytest

from strongroom.cluster.client.context_files import Context
from tests.unit.cli.canned import Canned

PROBE: Final = """
import sys
before = set(sys.modules)
from strongroom.{package}.cli.main import main
try:
    main(sys.argv[1:])
except SystemExit:
    pass
found = set(sys.modules) - before
import json
print("\\n" + json.dumps(sorted(found)))
"""
OURS: Final = "strongroom"
ROOM: Final = 1.25
COLOUR_THEME: Final = 16
"""The number of modules that argparse loads to print help in colour."""


def list_loaded(package: str, *words: str) -> list[str]:
    """Run the command line of `package` with the arguments `words` in a new Python process, and
    return the names of the modules that it imported.
    """
    done = subprocess.run(
        [sys.executable, "-c", PROBE.format(package=package), *words],
        capture_output=True, text=True, check=True,
    )  # fmt: skip
    return json.loads(done.stdout.splitlines()[-1])


def count_loaded(package: str, *words: str) -> Counter[str]:
    """Run a command, and count the modules that it imports by origin. The result's keys are `ours`
    (Strongroom), `standard` (the standard library) and `others` (third-party packages).
    """
    tops = (name.partition(".")[0] for name in list_loaded(package, *words))
    return Counter(
        "ours" if top == OURS else "standard" if top in sys.stdlib_module_names else "others"
        for top in tops
    )


def assert_within_limits(found: Counter[str], *, others: int, standard: int) -> None:
    """Assert that a command did not import too many modules, given the counts in `found`. `others`
    is the limit for third-party modules. `standard` is the limit for standard library modules, with
    a tolerance of 25 %.
    """
    assert found["others"] <= others
    assert found["standard"] <= standard * ROOM


def test_secret_ls_imports_a_limited_number_of_modules(manager: Canned, context: Context) -> None:
    manager.on("GET /v1/secrets", (200, {"secrets": []}))
    assert_within_limits(count_loaded("cluster", "secret", "ls", "-q"), others=9, standard=60)


def test_piped_command_imports_no_terminal_modules(manager: Canned, context: Context) -> None:
    manager.on("GET /v1/secrets", (200, {"secrets": []}))
    found = list_loaded("cluster", "secret", "ls")
    assert "strongroom.cluster.client.output" in found
    assert [name for name in found if "terminal" in name or "readable" in name] == []


def test_command_that_prints_no_help_builds_no_help_formatter(
    manager: Canned, context: Context
) -> None:
    """Argparse's formatter imports `shutil`, and with it every compression library."""
    manager.on("GET /v1/secrets", (200, {"secrets": []}))
    assert "shutil" not in list_loaded("cluster", "secret", "ls", "--context", context.name)


@pytest.mark.parametrize("package", ["cluster", "agent"])
def test_showing_help_imports_a_limited_number_of_modules(package: str) -> None:
    assert_within_limits(count_loaded(package, "--help"), others=0, standard=43 + COLOUR_THEME)


def test_agent_get_command_imports_a_limited_number_of_modules() -> None:
    found = count_loaded("agent", "get", "db", "--socket", "/nothing")
    assert_within_limits(found, others=0, standard=13)


def test_agent_exec_command_imports_no_archive_or_date_library() -> None:
    words = ("exec", "--service=web", "--run-dir=/nothing", "--timeout=0s", "true")
    found = list_loaded("agent", *words)
    assert "strongroom.agent.cli.exec" in found
    assert {"shutil", "datetime", "socket", "_colorize"}.isdisjoint(found)


def test_import_counter_detects_that_running_a_manager_imports_many_modules() -> None:
    found = count_loaded("cluster", "manager", "run", "--config", "/nothing")
    assert found["others"] > 20
    assert found["ours"] > 50
