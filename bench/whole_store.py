"""Measures the commands whose work grows with the store: processor time, and a list's size.

The time is that of the command, the managers and their etcd together.
"""

import os
import pty
import resource
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Final

from bench.commands import enrol_operator
from bench.load import start_generator
from bench.rows import Row
from bench.testbed import Testbed, build_create_request
from strongroom.cluster.protocol.labels import MAX_LABELS
from tests.harness.clusters.command_line import CommandLine

SECRETS: Final = 1_000
CALLERS: Final = 64
COLUMNS: Final = "100"
LONGEST_LABELS: Final = "&".join(f"label={key:064}={'v' * 128}" for key in range(MAX_LABELS))


def measure_whole_store(testbed: Testbed) -> Iterator[Row]:
    """Measure commands that read or write all of 1,000 secrets, or their history."""
    shell, rounds = enrol_operator(testbed, "admin"), range(testbed.size.rounds)
    _create_secrets(testbed, shell, "stored")
    for name, words in (
        ("audit query on a terminal", ("audit", "query")),
        ("events on a terminal", ("events",)),
        ("key rotate", ("key", "rotate")),
    ):
        costs = [_measure_on_terminal(testbed, shell, words) for _ in rounds]
        yield Row.of(f"{name}, {SECRETS} secrets", "CPU ms", costs)
    costs = []
    for turn in rounds:
        names = _create_secrets(testbed, shell, f"removed-{turn}")
        costs.append(_measure_on_terminal(testbed, shell, ("secret", "rm", *names)))
    yield Row.of(f"secret rm of {SECRETS} names", "CPU ms", costs)
    testbed.cluster.ok("POST", f"/v1/secrets?name=labelled&{LONGEST_LABELS}", b"value")
    size_kb = len(shell.ok("secret", "ls")) / 1_000
    yield Row.of(f"piped secret ls of {SECRETS}, one with the longest labels", "kB", [size_kb])


def _create_secrets(testbed: Testbed, shell: CommandLine, prefix: str) -> list[str]:
    """Create `SECRETS` secrets, and return their names."""
    with start_generator(testbed.build_target(), build_create_request(prefix), CALLERS) as callers:
        callers.run_round(SECRETS)
    names = shell.ok("secret", "ls", "--quiet", "--filter", f"name={prefix}-").split()
    assert len(names) == SECRETS
    return names


def _measure_on_terminal(testbed: Testbed, shell: CommandLine, words: Sequence[str]) -> float:
    """Run a command that must succeed on a terminal; return the processor time in ms."""
    before_s = _read_processor_s(testbed)
    terminal, inside = pty.openpty()
    with subprocess.Popen(
        [testbed.cluster.scripts / "strongroom", *words],
        stdin=subprocess.DEVNULL, stdout=inside, stderr=inside,
        env={**shell.env, "TERM": "xterm", "COLUMNS": COLUMNS},
    ) as command:  # fmt: skip
        os.close(inside)
        with os.fdopen(terminal, "rb", buffering=0) as screen, suppress(OSError):  # EIO is the end
            while screen.read(65_536):
                pass
    assert command.returncode == 0, words[:2]
    return (_read_processor_s(testbed) - before_s) * 1_000


def _read_processor_s(testbed: Testbed) -> float:
    commands = resource.getrusage(resource.RUSAGE_CHILDREN)
    return testbed.read_processor_s() + commands.ru_utime + commands.ru_stime
