"""Compares raftos with etcd in one check: `python -m strongroom.lab.raftos.exhibit CHECK`.

The check runs concurrently against each Raft implementation. The output is a table with a row for
each observation and a column for each implementation. `lab.steps.raftos` compares this table with
the expected results.
"""

import argparse
import asyncio
import re
import subprocess
import sys
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path

from strongroom.lab.raftos import checks
from strongroom.lab.raftos.checks import Observed, Start
from strongroom.lab.raftos.etcd_cluster import etcd_cluster
from strongroom.lab.raftos.etcd_votes import etcd_votes
from strongroom.lab.raftos.raftos_cluster import raftos_cluster
from strongroom.lab.raftos.votes import raftos_votes
from strongroom.lab.terminal.narrator import describe_value

RAFTOS, REPAIRED, ETCD = "raftos", "repaired", "etcd"
_RESPONSE_TIMEOUT_S = 60.0
_SILENCE_S = 8.0
"""How long to wait before concluding that a split cluster will not acknowledge a write.

The time is long enough for several Raft elections.
"""
_NEVER_S = 4.0
"""How long to wait for a write that is expected to hang because of a bug in raftos."""
_TRIES = 3
_TRY_S = 20.0
Run = Callable[[], Awaitable[Observed]]


class Exhibit:
    """Sets up the checks that compare the Raft library raftos with etcd."""

    def __init__(self, python: Path, etcd: Path, directory: Path) -> None:
        self._python = python
        self._etcd = etcd
        self._directory = directory

    def runs(self, check: str) -> dict[str, Run]:
        """Map the name of each Raft implementation to a function that runs `check` against it."""
        if check == "votes":
            return {
                RAFTOS: partial(raftos_votes, self._python, self._directory / RAFTOS),
                ETCD: partial(etcd_votes, self._etcd, self._version(), self._directory / ETCD),
            }
        starts = {RAFTOS: self._start_raftos(RAFTOS), ETCD: self._start_etcd()}
        if check == "split":
            split = checks.split
            repaired = self._start_raftos(REPAIRED, repaired=True)
            return {
                RAFTOS: partial(self._split_of_raftos, _TRIES),
                REPAIRED: partial(split, repaired, _SILENCE_S),
                ETCD: partial(split, starts[ETCD], _SILENCE_S, goes_on=True),
            }
        run = {"together": checks.together, "large": checks.large}[check]
        return {
            RAFTOS: partial(run, starts[RAFTOS], _NEVER_S),
            ETCD: partial(run, starts[ETCD], _RESPONSE_TIMEOUT_S),
        }

    async def _split_of_raftos(self, tries: int) -> Observed:
        """Split a raftos cluster in half, to show the bug that both halves accept writes.

        The check runs up to `tries` times, until the bug appears. A busy machine can hide the bug,
        because a leader may step down before it responds. Sometimes raftos also fails to recover
        from the partition. The other implementations get only one try.
        """
        start = self._start_raftos(f"{RAFTOS}/{tries}")
        if tries == 1:
            return await checks.split(start, _TRY_S)
        with suppress(TimeoutError):
            seen = await checks.split(start, _TRY_S)
            if seen[checks.SIDES] == 2:
                return seen
        return await self._split_of_raftos(tries - 1)

    def _start_raftos(self, name: str, *, repaired: bool = False) -> Start:
        directory = self._directory / name
        return lambda count: raftos_cluster(self._python, directory, count, repaired=repaired)

    def _start_etcd(self) -> Start:
        return lambda count: etcd_cluster(self._etcd, self._directory / ETCD, count)

    def _version(self) -> str:
        result = subprocess.run(
            [self._etcd, "--version"], capture_output=True, text=True, check=True
        )
        found = re.search(r"etcd Version: (\S+)", result.stdout)
        return found[1] if found else ""


async def observe(runs: Mapping[str, Run]) -> dict[str, Observed]:
    """Call all `runs` concurrently, and return their observations under the same keys."""
    async with asyncio.TaskGroup() as group:
        tasks = {kind: group.create_task(_await_run(run)) for kind, run in runs.items()}
    return {kind: task.result() for kind, task in tasks.items()}


async def _await_run(run: Run) -> Observed:
    return await run()


def table(observed: Mapping[str, Observed]) -> str:
    """Format a table with a row per observation and a column per Raft implementation."""
    first = next(iter(observed.values()))
    rows = [["", *observed]]
    rows += [
        [row, *(describe_value(results[row]) for results in observed.values())] for row in first
    ]
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    lines = ("  ".join(map(str.ljust, row, widths, strict=True)).rstrip() for row in rows)
    return "\n".join(lines) + "\n"


def main() -> int:
    """Run the check named on the command line against raftos and etcd, and print the results."""
    parser = argparse.ArgumentParser(prog="exhibit")
    parser.add_argument("check", choices=["split", "together", "large", "votes"])
    parser.add_argument("--python", type=Path, required=True, help="of raftos' own venv")
    parser.add_argument("--etcd", type=Path, required=True)
    parser.add_argument("--directory", type=Path, required=True, help="a new one")
    arguments = parser.parse_args()
    exhibit = Exhibit(
        arguments.python.absolute(), arguments.etcd.resolve(), arguments.directory.resolve()
    )
    for kind in (RAFTOS, REPAIRED, ETCD):
        (arguments.directory / kind).mkdir(parents=True, exist_ok=True)
    exit_code = 0
    try:
        sys.stdout.write(table(asyncio.run(observe(exhibit.runs(arguments.check)))))
    except* TimeoutError:
        sys.stderr.write("exhibit: a cluster did not respond in time; run the scenario again\n")
        exit_code = 1
    return exit_code


if __name__ == "__main__":
    sys.exit(main())
