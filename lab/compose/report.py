"""Runs an example service in its container, and logs which secrets and certificate it has.

    report.py NAME PROGRAM...

The example programs just read their files, and know nothing of versions. So whenever the agent
replaces the files, this script asks the agent for their versions, and logs them beside the
program's own output. It never opens a secret or a key.

The demo has no access to Docker, and thus none to the logs. While it watches red's calls, it
listens on the socket `WATCHER`, which gets a copy of each line with NAME in front.
"""

import json
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

FILES = Path("/run/secrets")
WATCHER = "/run/watcher/sock"
PERIOD_S = 0.2
RETRY_S = 2.0


def log(name: str, line: str) -> None:
    """Write a line to the container's log, and to the demo if it is watching."""
    sys.stdout.write(f"{line}\n")
    sys.stdout.flush()
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as watcher, suppress(OSError):
        watcher.sendto(f"{name} {line}".encode(), socket.MSG_DONTWAIT, WATCHER)


def run(*words: str | Path) -> str:
    """Run a command, and return its output. Raises CalledProcessError if it fails."""
    return subprocess.run(words, capture_output=True, text=True, check=True).stdout.strip()


def describe_files(directory: Path) -> str:
    """Return a line such as "uses db version 2 and certificate 0A1B2C3D, from tmpfs"."""
    secrets = json.loads(run("strongroom-agent", "ls", "--format", "json"))
    files = [f"{secret['name']} version {secret['version']}" for secret in secrets]
    if (directory / "tls.crt").exists():
        serial = run("openssl", "x509", "-noout", "-serial", "-in", directory / "tls.crt")
        files.append(f"certificate {serial[-8:]}")
    file_system = run("stat", "--file-system", "--format", "%T", directory)
    return f"uses {' and '.join(files) or 'no files'}, from {file_system}"


def report_changes(name: str) -> None:
    """Log what the service's files are, now and after each change. Never returns."""
    reported_set, reported_line = None, ""
    while True:
        time.sleep(PERIOD_S)
        # The agent swaps the whole set of files by this one link, so its target names the set.
        current = (FILES / "..data").resolve()
        if current == reported_set:
            continue
        try:
            line = describe_files(current)
        except subprocess.CalledProcessError:
            time.sleep(RETRY_S)  # the agent is down, and the program keeps its files
            continue
        # The agent lists a new version just after the swap, so ask until its response is steady.
        if line == reported_line:
            reported_set = current
        else:
            log(name, line)
            reported_line = line


def main(name: str, program: Sequence[str]) -> int:
    """Run `program` until it ends, and return its exit code."""
    threading.Thread(target=report_changes, args=(name,), daemon=True).start()
    with subprocess.Popen(program, stdout=subprocess.PIPE, text=True) as process:
        for line in process.stdout or ():
            log(name, line.rstrip("\n"))
    return process.returncode


if __name__ == "__main__":
    sys.exit(main(sys.argv[1], sys.argv[2:]))
