"""A worker that runs tests in a copy of the checkout, and forks for each pytest run.

    python -m tests.search.mutants.worker MODULE

Imports take longer than most tests, so the worker does them once, before it forks. The exceptions
are MODULE, which is being mutated, and the modules that depend on it. Each child imports those
itself, and so gets the current mutant.

The worker reads one `Job` per line from standard input, and prints each `Outcome`, both as JSON.
"""

import contextlib
import gc
import importlib
import json
import os
import resource
import signal
import sys
import tempfile
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Final, NoReturn

import hypothesis
import pytest

OPTIONS: Final = (
    *("-x", "-q", "--assert=plain", "-p", "no:cacheprovider", "-m", "not long"),
    "--timeout=0",  # the worker sets its own alarm, which must end the process
)
COLLECT_ONLY: Final = "--collect-only"
"""The pytest flag that makes a job run no test, and only preload imports for later jobs."""
LARGEST_BYTES: Final = {resource.RLIMIT_DATA: 2 * 2**30, resource.RLIMIT_FSIZE: 2**28}
"""The limits on memory and file size, because a mutant may allocate or write without end."""
LIMITS: Final = {signal.SIGPROF: "processor time", signal.SIGALRM: "wall time"}


@dataclass(frozen=True, slots=True)
class Job:
    """A request to the worker to run pytest once: the test files, their order and the limits."""

    files: list[str]
    directory: str
    """The directory for the tests' temporary files."""
    processor_s: float
    wall_s: float
    """The wall-clock timeout, which applies separately to test collection and to each test."""
    order: dict[str, float]
    """Maps each test's id to a sort key. Tests with lower keys run first."""
    log: str = ""
    """The path for pytest's output. If empty, the output is discarded and tracebacks are off."""


@dataclass(slots=True)
class Outcome:
    """The result of one pytest run in the worker."""

    failure: str = ""
    """The id of the failed test, or another reason why pytest failed. Empty on success."""
    skipped: list[str] = field(default_factory=list)
    durations_s: dict[str, float] = field(default_factory=dict)
    modules: list[str] = field(default_factory=list)
    """The modules that the forked process had to import."""


class _Plugin:
    def __init__(self, job: Job) -> None:
        self.outcome = Outcome()
        self._job = job

    def pytest_collection(self) -> None:
        self.pytest_runtest_logstart()
        # Shrinking would only make a failure slower, and stored examples depend on earlier mutants.
        phases = (hypothesis.Phase.explicit, hypothesis.Phase.generate)
        hypothesis.settings.register_profile(
            "mutants", hypothesis.settings(), phases=phases, database=None
        )
        hypothesis.settings.load_profile("mutants")

    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> None:
        items.sort(key=lambda item: self._job.order.get(item.nodeid, 0))

    def pytest_runtest_logstart(self) -> None:
        signal.setitimer(signal.ITIMER_PROF, self._job.processor_s)
        signal.setitimer(signal.ITIMER_REAL, self._job.wall_s)

    def pytest_collectreport(self, report: pytest.CollectReport | pytest.TestReport) -> None:
        if report.failed:
            self.outcome.failure = report.nodeid
        elif report.skipped:
            self.outcome.skipped.append(report.nodeid)

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self.pytest_collectreport(report)
        durations_s = self.outcome.durations_s
        durations_s[report.nodeid] = durations_s.get(report.nodeid, 0) + report.duration


class _Barrier:
    """An import hook that blocks one module, and thereby every module that imports it."""

    def __init__(self, module: str) -> None:
        self._module = module

    def find_spec(self, name: str, *_: object) -> None:
        if name == self._module:
            raise ImportError(name)


def preload(modules: list[str], mutated: str) -> None:
    """Import `modules` in advance, so that forked test runs start quickly.

    The module named `mutated` changes between runs, so it is skipped, along with every module that
    imports it. Test modules are skipped too.
    """
    barrier = _Barrier(mutated)
    sys.meta_path.insert(0, barrier)
    for name in modules:
        if not name.rpartition(".")[2].startswith(("test_", "conftest")):
            with contextlib.suppress(ImportError):
                importlib.import_module(name)
    sys.meta_path.remove(barrier)
    # Hypothesis creates its generator at the first use, and warns if only frozen objects hold it.
    hypothesis.find(hypothesis.strategies.none(), lambda _found: True)
    gc.freeze()


def run_job(job: Job) -> Outcome:
    """Run `job` in a forked child, and then kill any processes that the tests left running."""
    with tempfile.TemporaryFile("w+") as result:
        child = os.fork()
        if child == 0:
            _run_in_fork(job, result.fileno())
        try:
            os.waitid(os.P_PID, child, os.WEXITED | os.WNOWAIT)  # unreaped, its id is not reused
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(child, signal.SIGKILL)
        code = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
        if code != 0:
            return Outcome(f"the limit of {LIMITS[-code]}" if -code in LIMITS else f"exit {code}")
        result.seek(0)
        return Outcome(**json.load(result))


def _run_in_fork(job: Job, result: int) -> NoReturn:
    try:
        os.setpgid(0, 0)
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
        os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
        log = os.open(job.log or os.devnull, os.O_WRONLY | os.O_CREAT | os.O_TRUNC)
        os.dup2(log, 1)
        os.dup2(log, 2)
        for kind, most in LARGEST_BYTES.items():
            resource.setrlimit(kind, (most, most))
        plugin, before = _Plugin(job), set(sys.modules)
        options = [*OPTIONS, f"--basetemp={Path(job.directory, 'pytest')}"]
        code = pytest.main([*options, f"--tb={'short' if job.log else 'no'}", *job.files], [plugin])
        outcome = plugin.outcome
        if code != pytest.ExitCode.OK and not outcome.failure:
            outcome.failure = f"pytest's exit code {int(code)}"
        outcome.modules = [name for name in sys.modules if name not in before]
        sys.stdout.flush()
        os.write(result, json.dumps(asdict(outcome)).encode())
        os._exit(0)
    finally:
        os._exit(1)


def main(mutated: str) -> None:
    """Serve jobs until standard input ends."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # so that the running job is ended too
    for line in sys.stdin:
        job = Job(**json.loads(line))
        outcome = run_job(job)
        if COLLECT_ONLY in job.files:
            preload(outcome.modules, mutated)
        print(json.dumps(asdict(outcome)), flush=True)  # noqa: T201


if __name__ == "__main__":
    main(sys.argv[1])
