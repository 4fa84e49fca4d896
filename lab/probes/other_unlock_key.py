"""Writes a well-formed unlock key that does not belong to the lab's cluster.

other_unlock_key.py FILE
"""

import sys
from pathlib import Path

from strongroom.cluster.host.system import Entropy
from strongroom.cluster.seal.unlock import UnlockKey


def main(file: str) -> None:
    """Write a new random unlock key to a file."""
    path = Path(file)
    path.touch(0o600)
    path.write_bytes(UnlockKey.generate(Entropy()).text().reveal())


if __name__ == "__main__":
    main(sys.argv[1])
