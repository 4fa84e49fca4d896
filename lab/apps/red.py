"""The example service `red`, which polls its secret file and prints a line after each change.

    red.py FILE

The program needs only the system's Python. It prints the secret's size, never its value.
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
