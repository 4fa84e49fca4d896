"""The result of one libFuzzer run. A run that reached no instrumented code counts as failed."""

import re
from dataclasses import dataclass
from typing import Final, Self

_PROGRESS: Final = re.compile(r"^#(\d+)\s+\w+\s+(?:cov: (\d+))?", re.MULTILINE)
_EXPECTED_WARNING: Final = 'WARNING: Failed to find function "__sanitizer_'
"""A warning that libFuzzer prints at every start, because Python has no C sanitizers."""


@dataclass(frozen=True, slots=True)
class Outcome:
    """The result of a libFuzzer run: exit code, inputs tried, branches covered, and warnings."""

    exit_code: int
    inputs: int
    branches: int
    warnings: tuple[str, ...]

    @classmethod
    def of(cls, exit_code: int, printed: str) -> Self:
        """Build an Outcome from libFuzzer's exit code and output."""
        inputs, branches = (_PROGRESS.findall(printed) or [("0", "")])[-1]
        warnings = tuple(
            line
            for line in printed.splitlines()
            if line.startswith("WARNING") and not line.startswith(_EXPECTED_WARNING)
        )
        return cls(exit_code, int(inputs), int(branches or 0), warnings)

    @property
    def passed(self) -> bool:
        """Whether the fuzzer reached the decoder's code, and no input made the decoder fail."""
        return self.exit_code == 0 and self.branches > 0

    def describe(self) -> str:
        """Return a summary for a terminal, with each warning on its own line."""
        verdict = "held" if self.passed else "BROKEN" if self.exit_code else "NOT INSTRUMENTED"
        summary = f"{verdict}  {self.inputs} inputs, {self.branches} branches"
        return "\n  ".join([summary, *self.warnings])
