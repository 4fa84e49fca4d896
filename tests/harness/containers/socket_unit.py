"""Imitates systemd's socket activation: listens on a socket, and passes it to a new program.

`python socket_unit.py SOCKET PROGRAM...`. The Docker host of the tests has no systemd.
"""

import os
import socket
import sys
from pathlib import Path

FIRST_DESCRIPTOR = 3


def main(path: Path, program: list[str]) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.unlink(missing_ok=True)
    listening = socket.socket(socket.AF_UNIX)
    listening.bind(str(path))
    path.chmod(0o600)
    listening.listen(128)
    if os.fork():
        return
    os.setsid()
    os.dup2(listening.fileno(), FIRST_DESCRIPTOR)
    os.set_inheritable(FIRST_DESCRIPTOR, True)
    os.execvpe(  # noqa: S606 - the program takes this process's place
        program[0], program, os.environ | {"LISTEN_FDS": "1", "LISTEN_PID": str(os.getpid())}
    )


if __name__ == "__main__":
    main(Path(sys.argv[1]), sys.argv[2:])
