"""A process supervisor for an exercise's example shop, and the `shop` command that controls it.

    supervisor run DIRECTORY SOCKET PORT API_PORT INBOX    start DIRECTORY/start.sh
    supervisor SOCKET PORT restart | pid | order [ITEM]

The supervisor adopts orphaned processes, so it can find and kill everything that the shop starts.
The shop's output is appended to the file INBOX, and to `shop.log` in DIRECTORY's parent.
"""

import os
import select
import signal
import socket
import subprocess
import sys
import threading
from contextlib import closing, suppress
from http.client import HTTPConnection, HTTPException
from pathlib import Path

from strongroom.agent.host import linux
from strongroom.lab.machine.layout import HOST

LOG = "shop.log"
_START_TIMEOUT_S = 20.0
_PERIOD_S = 0.05
_PIPE_BYTES = 1 << 20
_USAGE = "usage: shop restart | pid | order [ITEM]"


class _Output:
    """Copies the shop's output to several files.

    The shop writes to the pipe `writer`, and a background thread appends the data to each file.
    """

    def __init__(self, *files: Path) -> None:
        self._files = files
        self._lock = threading.Lock()
        self._reader, self.writer = os.pipe()
        os.set_blocking(self._reader, False)
        threading.Thread(target=self._follow, daemon=True).start()

    def _follow(self) -> None:
        while True:
            select.select([self._reader], [], [])
            self.flush()

    def flush(self) -> None:
        """Append all data that is waiting in the pipe to the output files."""
        with self._lock, suppress(OSError):
            data = os.read(self._reader, _PIPE_BYTES)
            for file in self._files:
                with file.open("ab") as log:
                    log.write(data)


def supervise(directory: Path, control: str, port: int, api_port: int, inbox: Path) -> None:
    """Run the shop in `directory` until SIGTERM, and restart it on request.

    Requests arrive on the Unix socket `control`. The shop listens on `port`, and calls the third
    party on `api_port`. The file `inbox` gets a copy of the shop's output.
    """
    # The handler raises nothing: the lab signals twice, which would interrupt the clean-up.
    stopped, wake = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
    signal.set_wakeup_fd(wake)
    signal.signal(signal.SIGTERM, lambda _number, _frame: None)
    with suppress(OSError):  # older releases of qemu-user refuse it; the shop itself is no orphan
        linux.prctl(linux.PR_SET_CHILD_SUBREAPER, 1)
    environment = os.environ | {"SHOP_PORT": str(port), "API_PORT": str(api_port)}
    output = _Output(inbox, directory.parent / LOG)
    shop = _start(directory, environment, output)
    try:
        with socket.create_server(control, family=socket.AF_UNIX) as listener:
            while stopped not in select.select([listener.fileno(), stopped], [], [])[0]:
                with suppress(OSError), listener.accept()[0] as connection:
                    verb = connection.recv(16)
                    if verb == b"restart":
                        _end(shop)
                        shop = _start(directory, environment, output)
                    pid = os.getpid() if verb == b"flush" else _wait_until_open(shop, port, stopped)
                    output.flush()
                    connection.sendall(b"%d" % pid)
    finally:
        _end(shop)


def _start(
    directory: Path, environment: dict[str, str], output: _Output
) -> subprocess.Popen[bytes]:
    return subprocess.Popen(
        ["bash", "start.sh"],
        cwd=directory,
        env=environment,
        stdout=output.writer,
        stderr=output.writer,
        start_new_session=True,
    )


def _end(shop: subprocess.Popen[bytes]) -> None:
    """Kill the shop and every process that it started, including any that start meanwhile."""
    with suppress(ChildProcessError):  # none is left
        while True:
            for pid in list_descendants(os.getpid()):
                with suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
            shop.wait()
            os.waitpid(-1, os.WNOHANG)


def _wait_until_open(shop: subprocess.Popen[bytes], port: int, stopped: int) -> int:
    for _ in range(round(_START_TIMEOUT_S / _PERIOD_S)):
        if not list_descendants(os.getpid()):
            break
        if _is_open(port):
            return shop.pid
        if shop.poll() is not None or select.select([stopped], [], [], _PERIOD_S)[0]:
            break
    return 0


def _is_open(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex((HOST, port)) == 0


def list_descendants(ancestor: int) -> list[int]:
    """Return the pids of all running descendants of the process `ancestor`."""
    parents = {}
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError, ValueError):
            state, parent, *_ = (process / "stat").read_bytes().rpartition(b")")[2].split()
            if state != b"Z":
                parents[int(process.name)] = int(parent)
    found, generation = [], [ancestor]
    while generation := [pid for pid in parents if parents[pid] in generation]:
        found += generation
    return found


def request(control: str, verb: str) -> int:
    """Send a command to the shop's supervisor, and return the pid that it replies with.

    `control` is the path of the supervisor's Unix socket. Every command flushes the shop's log.
    `verb` is one of:

    - "pid": return the shop's pid, or 0 if the shop is not running.
    - "restart": restart the shop, and return its new pid, or 0.
    - "flush": only flush the log, and return the supervisor's pid.
    """
    with socket.socket(socket.AF_UNIX) as connection:
        connection.connect(control)
        connection.sendall(verb.encode())
        return int(connection.recv(16) or 0)


def order(port: int, item: str = "tea") -> int:
    """Order `item` from the shop on `port`; return the HTTP status, or 0 if no response came."""
    try:
        with closing(HTTPConnection(HOST, port, timeout=10)) as connection:
            connection.request("POST", f"/orders/{item}")
            return connection.getresponse().status
    except OSError, HTTPException, ValueError:
        return 0


def main(words: list[str]) -> int | str:
    """Run the supervisor or a `shop` subcommand; return an exit code or an error message."""
    match words:
        case ["run", directory, control, port, api_port, inbox]:
            supervise(Path(directory), control, int(port), int(api_port), Path(inbox))
        case [control, _, "restart" | "pid" as verb]:
            pid = request(control, verb)
            if not pid:
                return f"the shop does not run; see {LOG}, then type `shop restart`"
            print(pid if verb == "pid" else f"the shop runs as process {pid}")
        case [control, port, "order", *item] if len(item) <= 1:
            status = order(int(port), *item)
            request(control, "flush")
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
        sys.exit("this exercise has no shop to run")
