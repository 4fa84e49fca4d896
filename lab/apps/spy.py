"""Notes every value that ever lies in some directories, as a service that copies its secrets would.

    spy.py DIRECTORY ...

It prints the SHA-256 of each value once, without the white space around it, and never a value.
"""

import hashlib
import sys
import time
from contextlib import suppress
from pathlib import Path

PERIOD_S = 0.05


def read_digests(directory: Path) -> set[str]:
    """Return the digests of the values that a directory has now."""
    found = set()
    with suppress(OSError):  # the files are being replaced
        for file in directory.glob("[!.]*"):
            if file.is_file():
                found.add(hashlib.sha256(file.read_bytes().strip()).hexdigest())
    return found


def main(directories: list[Path]) -> None:
    """Look until ended."""
    seen: set[str] = set()
    while True:
        for directory in directories:
            for digest in read_digests(directory) - seen:
                seen.add(digest)
                print(digest, flush=True)
        time.sleep(PERIOD_S)


if __name__ == "__main__":
    main([Path(word) for word in sys.argv[1:]])
