"""Red: a service that polls its secret's file, and prints a line when it changes.

    red.py FILE

Runs with the system's Python and nothing else. It prints sizes, never values.
"""

import sys
import time
from pathlib import Path

PERIOD_S = 0.2


def main(file: Path) -> None:
    """Poll the file until the process is stopped, and print its size after each change."""
    before = None
    while True:
        # The whole set of files is swapped by this one link, so its target names the set.
        current = (file.parent / "..data").readlink()
        if current != before:
            sys.stdout.write(f"red: {file.name} has {len(file.read_bytes())} bytes\n")
            sys.stdout.flush()
            before = current
        time.sleep(PERIOD_S)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
