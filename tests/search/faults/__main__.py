"""Runs one seeded fault-injection test against a cluster: `python -m tests.search.faults`.

The cluster's guarantees are checked at the end of the run. The exit code is 0 if no guarantee was
violated. Otherwise it is 1, and the output shows the seed, a command to repeat the run, the
shortest failing history of operations, and the last lines of each log.
"""

import sys

from tests.search.faults.options import parse

if __name__ == "__main__":
    options = parse(sys.argv[1:])
    from tests.search.faults.runner import run

    sys.exit(run(options))
