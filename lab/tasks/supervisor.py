"""Runs the shop of a task, and is the learner's command `shop`.

    supervisor run DIRECTORY SOCKET PORT API_PORT    start DIRECTORY/start.sh, and again on request
    supervisor SOCKET PORT restart | pid | order [ITEM]

The shop gets a session of its own, so that everything it starts can be found and ended with it.
Its output is appended to `shop.log` beside DIRECTORY.
"""

import os
import signal
import socket
import subprocess
import sys
from contextlib import closing, suppress
from http.client import HTTPConnection, HTTPException
from pathlib import Path

from strongroom.lab.layout import HOST
from strongroom.lab.processes import pause

LOG = "shop.log"
_START_TIMEOUT_S = 20.0
_PERIOD_S = 0.05
_USAGE = "usage: shop restart | pid | order [ITEM]"


def supervise(directory: Path, control: str, port: int, api_port: int) -> None:
    """Run the shop until SIGTERM. Each request on the socket gets the pid, or 0 if it has ended."""
    signal.signal(signal.SIGTERM, lambda _number, _frame: sys.exit(0))
    environment = os.environ | {"SHOP_PORT": str(port), "API_PORT": str(api_port)}
    shop = _start(directory, environment)
    try:
        with socket.create_server(control, family=socket.AF_UNIX) as listener:
            while True:
                with suppress(OSError), listener.accept()[0] as connection:
                    if connection.recv(16) == b"restart":
                        _end(shop, port)
                        shop = _start(directory, environment)
                    connection.sendall(b"%d" % _wait_until_open(shop, port))
    finally:
        _end(shop, port)


def _start(directory: Path, environment: dict[str, str]) -> "subprocess.Popen[bytes]":
    with (directory.parent / LOG).open("ab") as log:
        return subprocess.Popen(
            ["bash", "start.sh"],
            cwd=directory,
            env=environment,
            stdout=log,
            stderr=log,
            start_new_session=True,
        )


def _end(shop: "subprocess.Popen[bytes]", port: int) -> None:
    # Until it is waited for, no other process can get its pid.
    if shop.returncode is not None:
        return
    for pid in list_session(shop.pid):
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)
    shop.wait()
    for _ in range(round(1 / _PERIOD_S)):
        if not _is_open(port):
            return
        pause(_PERIOD_S)


def _wait_until_open(shop: "subprocess.Popen[bytes]", port: int) -> int:
    for _ in range(round(_START_TIMEOUT_S / _PERIOD_S)):
        if _is_open(port):
            return shop.pid
        if os.waitid(os.P_PID, shop.pid, os.WEXITED | os.WNOHANG | os.WNOWAIT):
            break
        pause(_PERIOD_S)
    return 0


def _is_open(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex((HOST, port)) == 0


def list_session(leader: int) -> list[int]:
    """Return the processes in the session of a process."""
    found = []
    for entry in Path("/proc").iterdir():
        with suppress(OSError):
            if entry.name.isdigit() and os.getsid(int(entry.name)) == leader:
                found.append(int(entry.name))
    return found


def request(control: str, verb: str) -> int:
    """Send `restart` or `pid`; return the shop's pid, or 0 if it does not run."""
    with socket.socket(socket.AF_UNIX) as connection:
        connection.connect(control)
        connection.sendall(verb.encode())
        return int(connection.recv(16) or 0)


def order(port: int, item: str = "tea") -> int:
    """Order as a customer does; return the HTTP status, or 0 without a response."""
    try:
        with closing(HTTPConnection(HOST, port, timeout=10)) as connection:
            connection.request("POST", f"/orders/{item}")
            return connection.getresponse().status
    except (OSError, HTTPException, ValueError):
        return 0


def main(words: list[str]) -> int | str:
    """Run one of the commands; return the exit code, or an error."""
    match words:
        case ["run", directory, control, port, api_port]:
            supervise(Path(directory), control, int(port), int(api_port))
        case [control, _, "restart" | "pid" as verb]:
            pid = request(control, verb)
            if not pid:
                return f"the shop does not run; see {LOG}, then type `shop restart`"
            print(pid if verb == "pid" else f"the shop runs as process {pid}")
        case [_, port, "order", *item] if len(item) <= 1:
            status = order(int(port), *item)
            if status != 200:
                return f"the order failed ({status or 'no response'}); see {LOG}"
            print("the order is paid")
        case _:
            return _USAGE
    return 0


if __name__ == "__main__":
    try:
        sys.exit(main(sys.argv[1:]))
    except FileNotFoundError:
        sys.exit("this task has no shop to run")
