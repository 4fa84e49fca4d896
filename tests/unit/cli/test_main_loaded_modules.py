"""How many modules the commands load: a count that no machine changes, where times do.

The bounds are what it takes now; those of the standard library have room for another Python. The
project's own modules have no bound, so that a file can always be split.
"""

import json
import os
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
COLOUR_THEME: Final = 16 if sys.version_info >= (3, 14) else 0
"""Modules that argparse loads to print help in colour."""
CTYPES: Final = 0 if hasattr(os, "memfd_create") else 3
"""Modules through which a Python without that function, such as conda's, makes the system call."""


def list_loaded(package: str, *words: str) -> list[str]:
    """Return the modules that a command loads in a fresh interpreter."""
    done = subprocess.run(
        [sys.executable, "-c", PROBE.format(package=package), *words],
        capture_output=True, text=True, check=True,
    )  # fmt: skip
    return json.loads(done.stdout.splitlines()[-1])


def loaded(package: str, *words: str) -> Counter[str]:
    """Return how many modules a command loads, by whose they are."""
    tops = (name.partition(".")[0] for name in list_loaded(package, *words))
    return Counter(
        "ours" if top == OURS else "standard" if top in sys.stdlib_module_names else "others"
        for top in tops
    )


def keeps_to(found: Counter[str], *, others: int, standard: int) -> None:
    """Fail where a command loads more than it did."""
    assert found["others"] <= others
    assert found["standard"] <= standard * ROOM


def test_a_list_of_secrets(manager: Canned, context: Context) -> None:
    manager.on("GET /v1/secrets", (200, {"secrets": []}))
    keeps_to(loaded("cluster", "secret", "ls", "-q"), others=9, standard=57 + CTYPES)


def test_a_pipe_loads_nothing_for_terminals(manager: Canned, context: Context) -> None:
    manager.on("GET /v1/secrets", (200, {"secrets": []}))
    found = list_loaded("cluster", "secret", "ls")
    assert "strongroom.cluster.client.output" in found
    assert [name for name in found if "terminal" in name or "readable" in name] == []


@pytest.mark.parametrize("package", ["cluster", "agent"])
def test_help(package: str) -> None:
    keeps_to(loaded(package, "--help"), others=0, standard=43 + COLOUR_THEME)


def test_a_get_that_nobody_answers() -> None:
    found = loaded("agent", "get", "db", "--socket", "/nothing")
    keeps_to(found, others=0, standard=13)


def test_exec_loads_no_library_for_archives_or_dates() -> None:
    words = ("exec", "--service=web", "--run-dir=/nothing", "--timeout=0s", "true")
    found = list_loaded("agent", *words)
    assert "strongroom.agent.cli.exec" in found
    assert {"shutil", "datetime"}.isdisjoint(found)


def test_what_is_counted_is_there() -> None:
    """The control: the probe sees what a command with everything loads."""
    found = loaded("cluster", "manager", "run", "--config", "/nothing")
    assert found["others"] > 20
    assert found["ours"] > 50
