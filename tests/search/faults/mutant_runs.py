"""Decides whether a fault run has found a planted bug, and records the result.

Each run is compared with a *control run*, which has the same options but no planted bug.

- A broken guarantee counts as finding the bug, if the control run breaks none.
- A cluster that never becomes idle counts only if the control run passes, because a slow machine
  has the same effect.
- A failure of the test harness never counts. Neither does an inconclusive check.

The module `mutants` plants the bugs and starts the runs.
"""

import json
from collections.abc import Callable, Iterable, Mapping
from dataclasses import asdict, dataclass, field
from enum import StrEnum
from pathlib import Path
from typing import Any, Final

RECORDED: Final = Path(__file__).with_name("mutants.json")
MARK: Final = "VIOLATION "
WITH_CHANGES: Final = " with changes"
UNREST: Final = (
    "it does not come to rest",
    "a rollout does not end at rest",
    "not converged",
    "writes cannot be settled",
    " is not ready: ",
    " does not finish what it does",
)
BROKEN_HARNESS: Final = (" broke: ", "a sidecar broke", "nothing is proven")


class Weight(StrEnum):
    """How strongly a failure message suggests a bug in the product.

    - PROMISE: the product broke a guarantee.
    - UNREST: the cluster did not become idle, perhaps because the machine is slow.
    - NOTHING: the message is no evidence of a bug.
    """

    PROMISE = "breaks a promise"
    UNREST = "does not come to rest"
    NOTHING = "says nothing"


class Control(StrEnum):
    """The outcome of a control run, which is a fault-injection run without a planted bug."""

    PASSED = "passed"
    UNREST = "does not come to rest"
    FAILED = "breaks a promise or broke"


def classify_violation(violation: str) -> Weight:
    """Return how strongly the message `violation` indicates a bug in the product."""
    if any(words in violation for words in BROKEN_HARNESS):
        return Weight.NOTHING
    return Weight.UNREST if any(words in violation for words in UNREST) else Weight.PROMISE


@dataclass(frozen=True, slots=True)
class RunOptions:
    """The options shared by a run with a planted bug and its control run."""

    seed: int
    minutes: float
    faults: str
    all_long: bool = False

    def argv(self) -> list[str]:
        """Return the options as command-line arguments for the fault harness."""
        return [
            *("--seed", str(self.seed)),
            *("--minutes", f"{self.minutes:g}"),
            *("--only", self.faults),
            *["--all-long"] * self.all_long,
        ]


@dataclass(frozen=True, slots=True)
class Run:
    """How a run ended: its exit code and the first line of each violation."""

    code: int
    violations: tuple[str, ...] = ()

    @classmethod
    def of(cls, code: int, printed: str) -> Run:
        """Build a Run from the harness's exit code and output."""
        lines = (line for line in printed.splitlines() if line.startswith(MARK))
        return cls(code, tuple(line.removeprefix(MARK) for line in lines))

    def first(self, wanted: Weight) -> str:
        """Return the first violation whose `Weight` is `wanted`, or "" if there is none."""
        return next(
            (violation for violation in self.violations if classify_violation(violation) is wanted),
            "",
        )

    def as_control(self) -> Control:
        """Interpret this run as a control run, which has no planted bug and so should pass."""
        if self.code == 0 and not self.violations:
            return Control.PASSED
        weights = {classify_violation(violation) for violation in self.violations}
        return Control.UNREST if weights == {Weight.UNREST} else Control.FAILED


@dataclass(frozen=True, slots=True)
class Result:
    """The outcome of testing one planted bug, and the commit that was tested."""

    name: str
    options: str
    violations: int
    violation: str
    weight: Weight
    control: Control | None
    """The outcome of the control run, which has no planted bug.

    None if no control run was needed, because the planted bug had no visible effect.
    """
    commit: str

    @property
    def found(self) -> bool:
        """Whether the planted bug counts as found."""
        match self.weight:
            case Weight.PROMISE:
                return self.control in {Control.PASSED, Control.UNREST}
            case Weight.UNREST:
                return self.control is Control.PASSED
            case Weight.NOTHING:
                return False

    def describe(self) -> str:
        """Return the result as one line for a terminal."""
        verdict = "found" if self.found else "MISSED"
        control = f"; control {self.control}" if self.control else ""
        message = f", {self.weight}: {self.violation[:160]}" if self.violation else ""
        return f"{self.name}: {verdict} ({self.options}){message}{control}"

    def to_json(self) -> dict[str, Any]:
        """Return the result as a JSON object for `mutants.json`."""
        return {**asdict(self), "found": self.found}


@dataclass(slots=True)
class Trials:
    """Tries out whether fault-injection runs find planted bugs.

    A run that fails is compared with a control run, which has no planted bug. Control runs are
    cached by their options.
    """

    carry_out: Callable[[str, RunOptions], Run]
    """The function that performs a fault run, given a bug's name and the options.

    An empty name means that no bug is planted.
    """
    commit: str
    _controls: dict[RunOptions, Control] = field(default_factory=dict)

    def run_control(self, options: RunOptions) -> Control:
        """Perform a run with `options` and no planted bug; cache and return the outcome."""
        if options not in self._controls:
            self._controls[options] = self.carry_out("", options).as_control()
        return self._controls[options]

    def try_bug(self, name: str, choices: Iterable[RunOptions]) -> Result:
        """Plant the bug `name`, and perform fault-injection runs until one of them finds it.

        `choices` has the options for each run to try. Returns the result of the last run performed.
        """
        last: Result | None = None
        for options in choices:
            last = self._result(name, options)
            if last.found:
                break
        assert last is not None, "a bug is run with some options"
        return last

    def _result(self, name: str, options: RunOptions) -> Result:
        run = self.carry_out(name, options)
        how = next(
            (candidate for candidate in (Weight.PROMISE, Weight.UNREST) if run.first(candidate)),
            Weight.NOTHING,
        )
        message = run.first(how) or (f"the run ended with {run.code}" if run.code else "")
        control = None if how is Weight.NOTHING else self.run_control(options)
        return Result(
            name, " ".join(options.argv()), len(run.violations), message, how, control, self.commit
        )


# --- the record ---


def load() -> dict[str, Mapping[str, Any]]:
    """Return the results in `mutants.json`, keyed by the name of the planted bug."""
    return dict(json.loads(RECORDED.read_text()))


def record(path: Path) -> None:
    """Merge the results in `path`, written by `make faults-mutants`, into `mutants.json`.

    Bugs that were not found are recorded too. If the tested code had uncommitted changes, raises
    ValueError and stores nothing.
    """
    results = json.loads(path.read_text())
    for name, result in results.items():
        if result["commit"].endswith(WITH_CHANGES):
            raise ValueError(f"{name} was planted in what no commit has")
    RECORDED.write_text(json.dumps({**load(), **results}, indent=2, sort_keys=True) + "\n")
