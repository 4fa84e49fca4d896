"""Checks a failed story (a random test sequence) again, from its saved observations.

Replaying a story may not reproduce its failure, because the timing of real processes varies. If the
mistake was in the model or in a check, correct it and run:

    python -m tests.search.stories.again build/stories/story-7000/observations.pickle

This uses the saved states of the model, and does not recompute them. If your correction changes
those states, replay the story instead. That applies, for example, to a corrected action.
"""

import pickle
import sys
from collections.abc import Sequence
from pathlib import Path

from tests.search.stories.model import Violation
from tests.search.stories.promises import find_violations
from tests.search.stories.story import Wait


def judge(wait: Wait) -> list[Violation]:
    """Repeat the checks of one test step on its saved observations; return the violations.

    After each step, the test polls the cluster until it matches the model. `wait` holds the result
    of each poll. Violations that waiting can cure count only in the last poll. All others count in
    any poll.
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
