"""Blue: a service that reads its secret once and again when it gets SIGHUP.

    blue.py FILE

This is typical of programs with a lasting connection. The agent signals after it replaces the file.
It prints sizes, never values.
"""

import signal
import sys
from pathlib import Path


def read_password(file: Path, reason: str) -> bytes:
    """Read and return the password, and print the reason for the read."""
    value = file.read_bytes()
    sys.stdout.write(f"blue: password of {len(value)} bytes read: {reason}\n")
    sys.stdout.flush()
    return value


def main(file: Path) -> None:
    """Read the password at the start and after each SIGHUP, until the process is stopped."""
    # Blocked before the first read: a change in between stays pending instead of being lost.
    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGHUP})
    password = read_password(file, "start")
    while True:
        signal.sigwait({signal.SIGHUP})
        before, password = password, read_password(file, "SIGHUP")
        sys.stdout.write(f"blue: it {'changed' if password != before else 'stayed'}\n")
        sys.stdout.flush()


if __name__ == "__main__":
    main(Path(sys.argv[1]))
