"""Decides whether a fault run has found a planted bug, and records the result.

Each run is compared with a *control*: a run with the same options but without the bug.

- A broken guarantee counts if the control breaks none.
- A cluster that does not become idle may be due to a slow machine, so it counts only if the control
  passes.
- A failure of the harness itself, or an undecided check, never counts.

The module `mutants` plants and runs the bugs.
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
    """How strong a violation is as evidence of a bug."""

    PROMISE = "breaks a promise"
    UNREST = "does not come to rest"
    NOTHING = "says nothing"


class Control(StrEnum):
    """How the run without a bug ended."""

    PASSED = "passed"
    UNREST = "does not come to rest"
    FAILED = "breaks a promise or broke"


def weight(violation: str) -> Weight:
    """Classify a violation by its first line."""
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
        """Return the options as words of a command."""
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
    def of(cls, code: int, printed: str) -> "Run":
        """Build a Run from the harness's exit code and output."""
        lines = (line for line in printed.splitlines() if line.startswith(MARK))
        return cls(code, tuple(line.removeprefix(MARK) for line in lines))

    def first(self, wanted: Weight) -> str:
        """Return the first violation of a weight; empty if there is none."""
        return next((violation for violation in self.violations if weight(violation) is wanted), "")

    def as_control(self) -> Control:
        """Classify this run as a control, which is a run without a planted bug."""
        if self.code == 0 and not self.violations:
            return Control.PASSED
        weights = {weight(violation) for violation in self.violations}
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
    """The control run's outcome, or None if no violation made a control run necessary."""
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
        said = f", {self.weight}: {self.violation[:160]}" if self.violation else ""
        return f"{self.name}: {verdict} ({self.options}){said}{control}"

    def to_json(self) -> dict[str, Any]:
        """Return the result as a JSON object for `mutants.json`."""
        return {**asdict(self), "found": self.found}


@dataclass(slots=True)
class Trials:
    """Runs planted bugs, with one control run without a bug for each set of options."""

    carry_out: Callable[[str, RunOptions], Run]
    """The function that runs the named bug, or the unchanged product if the name is empty."""
    commit: str
    _controls: dict[RunOptions, Control] = field(default_factory=dict)

    def control(self, options: RunOptions) -> Control:
        """Return the outcome of the run without a bug, which is cached for these options."""
        if options not in self._controls:
            self._controls[options] = self.carry_out("", options).as_control()
        return self._controls[options]

    def result(self, name: str, choices: Iterable[RunOptions]) -> Result:
        """Run a bug with each set of options until it is found; return the last result."""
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
        said = run.first(how) or (f"the run ended with {run.code}" if run.code else "")
        control = None if how is Weight.NOTHING else self.control(options)
        return Result(
            name, " ".join(options.argv()), len(run.violations), said, how, control, self.commit
        )


# --- the record ---


def load() -> dict[str, Mapping[str, Any]]:
    """Return what is recorded, by the name of the bug."""
    return dict(json.loads(RECORDED.read_text()))


def record(path: Path) -> None:
    """Merge the results of `make faults-mutants`, including misses, into `mutants.json`.

    Raises ValueError, and stores nothing, if the tested product had uncommitted changes.
    """
    results = json.loads(path.read_text())
    for name, result in results.items():
        if result["commit"].endswith(WITH_CHANGES):
            raise ValueError(f"{name} was planted in what no commit has")
    RECORDED.write_text(json.dumps({**load(), **results}, indent=2, sort_keys=True) + "\n")
