"""Measures how long `secret import` takes for a `.env` file."""

import os
import time
from collections import Counter
from collections.abc import Iterator, Mapping
from typing import Final

from bench import targets
from bench.rows import Row
from bench.testbed import Testbed
from tests.harness.clusters.command_line import CommandLine
from tests.harness.clusters.running import SCRIPTS

VALUES: Final = 1_000
CHANGED: Final = 10


def measure_imports(testbed: Testbed) -> Iterator[Row]:
    """Time imports of new, unchanged, partly changed and wholly changed values."""
    shell = CommandLine(testbed.cluster.base / "importer")
    added = testbed.cluster.ok("POST", "/v1/operators", {"name": "importer", "role": "admin"})
    join = testbed.cluster.managers[0].join
    shell.ok("operator", "enrol", "--manager", join, stdin=str(added["token"]).encode())
    new, unchanged, changed, all_changed, used = [], [], [], [], []
    for turn in range(testbed.size.rounds):
        values = _generate_values(turn, VALUES)
        before_s = testbed.read_processor_s()
        new.append(_time_import(shell, values, {"created": VALUES}))
        used.append(testbed.read_processor_s() - before_s)
        unchanged.append(_time_import(shell, values, {"unchanged": VALUES}))
        values |= _generate_values(turn, CHANGED)
        expected = {"unchanged": VALUES - CHANGED, "rotated": CHANGED}
        changed.append(_time_import(shell, values, expected, "--rotate"))
        all_changed.append(
            _time_import(shell, _generate_values(turn, VALUES), {"rotated": VALUES}, "--rotate")
        )
    note = f"{sum(used) / len(used):.2g} s of processor time in managers and engines"
    yield Row.of(targets.IMPORT, "s", new, note=note)
    yield Row.of(f"secret import, {VALUES} unchanged values", "s", unchanged)
    yield Row.of(f"secret import, {VALUES} values, {CHANGED} changed", "s", changed)
    yield Row.of(f"secret import, {VALUES} changed values", "s", all_changed)


def _generate_values(turn: int, count: int) -> dict[str, str]:
    return {f"ROUND_{turn}_KEY_{number}": os.urandom(16).hex() for number in range(count)}


def _time_import(
    shell: CommandLine, values: Mapping[str, str], expected: Mapping[str, int], *flags: str
) -> float:
    """Import `values`, and return the seconds taken.

    `expected` is the number of values with each result, such as {"created": 100}.
    """
    (shell.home / ".env").write_text("".join(f"{key}={value}\n" for key, value in values.items()))
    started = time.perf_counter()
    done = shell.run_program(str(SCRIPTS / "strongroom"), "secret", "import", ".env", *flags)
    taken = time.perf_counter() - started
    lines = [line for line in done.stdout.splitlines() if line.startswith("line ")]
    assert done.code == 0, done.stderr
    assert Counter(line.split()[-1] for line in lines) == expected, done.stderr
    return taken
