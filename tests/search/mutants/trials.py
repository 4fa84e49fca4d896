"""Runs the tests against each mutant of one source file, in a copy of the checkout."""

import ast
import contextlib
import json
import os
import subprocess
import tempfile
from collections.abc import Iterator
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Final

from strongroom.agent.host import linux
from tests.search.mutants.mutations import Mutant
from tests.search.mutants.worker import COLLECT_ONLY, Job, Outcome

PROCESSOR_S: Final = 30.0
WALL_S: Final = 300.0
"""The wall-clock timeout for one test; the slowest test takes about a second.

It can be this long because it only catches mutants that block for ever. Endless loops are caught by
`PROCESSOR_S`, a limit on CPU time that works on a busy machine too.
"""


class CannotJudge(Exception):  # noqa: N818
    """The tests do not pass on the unchanged code, so they cannot be used to detect mutants."""


@dataclass(slots=True)
class Trial:
    """A source file to mutate in the copied checkout, and the worker that runs its tests."""

    path: Path
    groups: list[list[str]]
    worker: subprocess.Popen[str]
    wall_s: float
    processor_s: float = PROCESSOR_S
    _order: dict[str, float] = field(default_factory=dict)

    def check_unmutated(self) -> None:
        """Raise CannotJudge unless every test runs and passes on the unchanged file."""
        for files in self.groups:
            self._run([COLLECT_ONLY, *files])
        for files in self.groups:
            with tempfile.NamedTemporaryFile("r") as log:
                outcome = self._run(files, log.name)
                if outcome.failure or outcome.skipped:
                    what = outcome.failure or f"{outcome.skipped[0]} is skipped"
                    raise CannotJudge(f"{log.read()}\nwithout a mutant: {what}")
            self._order |= outcome.durations_s

    def find_killer(self, mutant: Mutant) -> str:
        """Run the tests against `mutant`, and return the id of the first test that fails.

        If pytest fails for another reason, return that reason. Return "" if all tests pass.
        """
        source = self.path.read_text()
        changed = mutant.apply(source)
        ast.parse(changed, mutant.name)  # a syntax error must not count as a kill
        self._write(changed)
        try:
            failures = (self._run(files).failure for files in self.groups)
            killer = next(filter(None, failures), "")
        finally:
            self._write(source)
        if killer in self._order:  # it is likely to kill the next mutant too, which lies nearby
            self._order[killer] = min(self._order.values()) - 1
        return killer

    def _write(self, source: str) -> None:
        self.path.write_text(source)
        # Python reuses bytecode if the source's size and mtime (in seconds) are unchanged.
        for bytecode in self.path.parent.glob(f"__pycache__/{self.path.stem}.*"):
            bytecode.unlink()

    def _run(self, files: list[str], log: str = "") -> Outcome:
        with tempfile.TemporaryDirectory(prefix="sr-mutant-") as directory:
            job = Job(files, directory, self.processor_s, self.wall_s, self._order, log)
            try:
                self.worker.stdin.write(json.dumps(asdict(job)) + "\n")
                self.worker.stdin.flush()
                return Outcome(**json.loads(self.worker.stdout.readline()))
            except BaseException:
                self.worker.terminate()
                self.worker.wait()
                raise
            finally:
                _detach_mounts_below(Path(directory))


def _detach_mounts_below(directory: Path) -> None:
    """Unmount everything under `directory`, where a killed test may have left mounts."""
    for entry in reversed(linux.mount_table()):
        if Path(entry.mount_point).is_relative_to(directory.resolve()):
            linux.unmount(entry.mount_point, linux.MNT_DETACH)


@contextlib.contextmanager
def open_trial(
    python: Path,
    copy: Path,
    file: str,
    groups: list[list[str]],
    seed: int,
    wall_s: float = WALL_S,
) -> Iterator[Trial]:
    """Start a worker process, and yield a Trial that tests mutants of `file` with it.

    `copy` is a copy of the checkout, and `python` is an interpreter that imports from that copy.
    `groups` lists the test files for each pytest run. `seed` is the tests' random seed, and
    `wall_s` is the timeout per test.
    """
    module = "strongroom." + file.removesuffix(".py").replace("/", ".")
    ours = {"PYTEST_ADDOPTS", "PYTHONDONTWRITEBYTECODE"}
    inherited = {name: value for name, value in os.environ.items() if name not in ours}
    with subprocess.Popen(
        [python, "-m", "tests.search.mutants.worker", module],
        cwd=copy,
        env=inherited | {"SEED": str(seed)},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    ) as worker:
        yield Trial(copy / file, groups, worker, wall_s)
