"""Checks the saved operation history of a fault-injection test again, without a cluster.

python -m tests.search.faults.again build/faults/seed-7/history.jsonl
"""

import sys
from collections.abc import Sequence
from pathlib import Path

from tests.search.faults.history import History
from tests.search.faults.judgement import check_client_history


def main(paths: Sequence[str]) -> int:
    """Check each saved operation history in `paths`; return 1 if any has a violation, else 0."""
    found = 0
    for path in paths:
        history = History.load(Path(path))
        for violation in check_client_history(history):
            found += 1
            sys.stdout.write(f"\nVIOLATION {violation}\n")
        sys.stdout.write(f"{path}: {len(history.operations)} operations judged\n")
    return 1 if found else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
