"""Judges a failed story again, from the observations that it saved.

A seed does not repeat the timing of real processes, so a replay may not show a failure again. If
the model or a promise was wrong, correct it and run:

    python -m tests.search.stories.again build/stories/story-7000/observations.pickle

Each wait is judged from the model that the story had then. So a correction of what an action
tells the model, or of what the model learned in an earlier wait, needs a replay.
"""

import pickle
import sys
from collections.abc import Sequence
from pathlib import Path

from tests.search.stories.model import Violation
from tests.search.stories.promises import find_violations
from tests.search.stories.story import Wait


def judge(wait: Wait) -> list[Violation]:
    """Check saved observations against the model again, and return the violations.

    After each step, the test polls the cluster until it matches the model. `wait` holds the
    observations from one such period. Normally only the last observation counts. If an earlier
    observation has permanent violations, those are returned instead.
    """
    violations = []
    for saved in wait.comparisons:
        model, seen = pickle.loads(saved)  # noqa: S301  # a run of ours wrote it
        violations = find_violations(model.follow(seen), seen)
        if final := [violation for violation in violations if violation.is_final]:
            return final
    return violations


def main(paths: Sequence[str]) -> int:
    """Check the saved observations in each file in `paths` again, and return the exit code."""
    if not paths:
        sys.stderr.write(__doc__)
        return 2
    found = 0
    for path in paths:
        waits = pickle.loads(Path(path).read_bytes())  # noqa: S301  # likewise
        for wait in waits:
            for violation in judge(wait):
                found += 1
                sys.stdout.write(f"after {wait.after}\n")
                sys.stdout.write(f"VIOLATION {violation.kind}: {violation.detail}\n")
        sys.stdout.write(f"{path}: {len(waits)} waits judged\n")
    return int(found > 0)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
