"""The example service `blue`, which reads its secret at startup and after each SIGHUP.

    blue.py FILE

Programs with a long-lived connection typically work this way. The agent sends SIGHUP after it has
replaced the file. The program prints the secret's size, never its value.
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
