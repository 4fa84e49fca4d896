"""What one run of libFuzzer showed. A run that reached no instrumented code showed nothing."""

import re
from dataclasses import dataclass
from typing import Final, Self

_PROGRESS: Final = re.compile(r"^#(\d+)\s+\w+\s+(?:cov: (\d+))?", re.MULTILINE)
_EXPECTED_WARNING: Final = 'WARNING: Failed to find function "__sanitizer_'
"""Printed at every start: Python is built without the sanitizers of C."""


@dataclass(frozen=True, slots=True)
class Outcome:
    """The exit code of a run, its last counts, and libFuzzer's warnings."""

    exit_code: int
    inputs: int
    branches: int
    warnings: tuple[str, ...]

    @classmethod
    def of(cls, exit_code: int, printed: str) -> Self:
        """Return the outcome by what libFuzzer printed."""
        inputs, branches = (_PROGRESS.findall(printed) or [("0", "")])[-1]
        warnings = tuple(
            line
            for line in printed.splitlines()
            if line.startswith("WARNING") and not line.startswith(_EXPECTED_WARNING)
        )
        return cls(exit_code, int(inputs), int(branches or 0), warnings)

    @property
    def held(self) -> bool:
        """Whether the product's code ran under guidance and no input broke it."""
        return self.exit_code == 0 and self.branches > 0

    def describe(self) -> str:
        """Return it for a terminal, each warning on a line of its own."""
        verdict = "held" if self.held else "BROKEN" if self.exit_code else "NOT INSTRUMENTED"
        summary = f"{verdict}  {self.inputs} inputs, {self.branches} branches"
        return "\n  ".join([summary, *self.warnings])
