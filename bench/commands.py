"""Measures the run time of commands, and for comparison that of a bare Python interpreter."""

import subprocess
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

from bench import targets
from bench.distances import INTERPRETER
from bench.load import start_generator
from bench.rows import Row
from bench.testbed import SECRET, SERVICE, UID, VALUE_BYTES, Testbed, build_create_request
from strongroom.agent.cli import zipapp
from tests.harness.clusters.command_line import CommandLine
from tests.harness.components.node import PYTHON

LISTED: Final = 1_000


def measure_commands(testbed: Testbed) -> list[Row]:
    """Time a bare Python, `strongroom-agent get` and `secret ls` in alternating runs."""
    fill_with_secrets(testbed, LISTED)
    shell, archive = enrol_operator(testbed, "auditor"), build_agent_archive(testbed)
    socket = testbed.agent.run_dir / "workload" / SERVICE / "workload.sock"
    taken = time_in_turns(
        [
            lambda: run_bare_python(PYTHON),
            lambda: fetch_secret(archive, socket),
            lambda: list_secrets(shell),
        ],
        testbed.size.starts,
    )
    return [
        Row.of(INTERPRETER, "ms", taken[0], note="python3 -I -c pass"),
        Row.of(targets.GET, "ms", taken[1]),
        Row.of(targets.LISTED, "ms", taken[2]),
    ]


def fill_with_secrets(testbed: Testbed, count: int) -> None:
    """Create secrets until the cluster has `count` of them."""
    existing: int = testbed.cluster.ok("GET", "/v1/status")["secrets"]
    if existing < count:
        with start_generator(
            testbed.build_target(), build_create_request(f"listed-{existing}"), 64
        ) as generator:
            generator.run_round(count - existing)


def enrol_operator(testbed: Testbed, role: str) -> CommandLine:
    """Enrol an operator with `role`, and return a shell that is logged in as them."""
    shell = CommandLine(testbed.cluster.base / "operator", scripts=testbed.cluster.scripts)
    added = testbed.cluster.ok("POST", "/v1/operators", {"name": "bench", "role": role})
    join = testbed.cluster.managers[0].join
    shell.ok("operator", "enrol", "--manager", join, stdin=str(added["token"]).encode())
    return shell


def build_agent_archive(testbed: Testbed) -> Path:
    """Build the executable `strongroom-agent.pyz`, and return its path."""
    archive = testbed.cluster.base / "strongroom-agent.pyz"
    zipapp.build(archive)
    archive.chmod(0o755)
    return archive


def list_secrets(shell: CommandLine) -> None:
    """Run `secret ls`, and check that it lists at least `LISTED` secrets."""
    assert len(shell.ok("secret", "ls").splitlines()) > LISTED


def fetch_secret(archive: Path, socket: Path) -> None:
    """Run `strongroom-agent get` as the service's user, and check the value's length."""
    done = subprocess.run(
        [str(archive), "get", SECRET, "--socket", str(socket)],
        user=UID, group=UID, extra_groups=(), cwd="/", capture_output=True, check=True,
    )  # fmt: skip
    assert len(done.stdout) == VALUE_BYTES


def run_bare_python(python: str) -> None:
    """Run a Python interpreter that exits at once."""
    subprocess.run([python, "-I", "-c", "pass"], check=True)


def time_in_turns(works: Sequence[Callable[[], None]], count: int) -> list[list[float]]:
    """Call the functions in turn, `count` times each; return each function's milliseconds.

    An extra first round warms the disk cache, and is not timed.
    """
    taken: list[list[float]] = [[] for _ in works]
    for turn in range(count + 1):
        for work, found in zip(works, taken, strict=True):
            started = time.perf_counter()
            work()
            if turn:
                found.append((time.perf_counter() - started) * 1_000)
    return taken
