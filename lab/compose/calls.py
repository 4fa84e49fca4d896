"""Watches red's calls for the demo: red on node2 calls red on node1, which refuses blue.

Only the two ends of a call know how it went. So the demo receives their log lines, which
report.py copies to a socket, and counts the outcomes that lab/apps/mutual_tls.py has printed.
"""

import re
import socket
import time
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

from strongroom.lab.compose.bootstrap import BootstrapError

WATCHER = Path("/run/watcher/sock")
SERVER, CALLER = "red", "red-node2"
"""The containers of the service red, on node1 and on node2."""
SEE_LOGS = f"see `docker compose logs {SERVER} {CALLER} blue`"
_MAX_LINE_BYTES = 4096
_CALL = re.compile(r"(?P<outcome>.+) \(\S+ certificate (?P<serial>\w+)\)")
_NO_CALL = re.compile(r"(uses|loaded|listening|waiting) ")


class Line(NamedTuple):
    """A line of a container's log."""

    container: str
    text: str


@dataclass(slots=True)
class Calls:
    """The outcomes of the calls that were watched."""

    answered: int = 0
    failed: int = 0
    """How many of red's calls failed after the first answer. Before it, the lab may be starting."""
    blue_refused: int = 0
    blue_answered: int = 0
    serials: dict[str, set[str]] = field(default_factory=lambda: {SERVER: set(), CALLER: set()})
    """The certificates that each copy of red has shown to the other in an answered call."""

    def count(self, line: Line) -> None:
        """Add the outcome in `line`, if it has one."""
        call = _CALL.fullmatch(line.text)
        outcome, serial = call.groups() if call else ("", "")
        if line.container == CALLER:
            if outcome == "answered by red":
                self.answered += 1
                self.serials[SERVER].add(serial)
            elif self.answered and not _NO_CALL.match(line.text):
                self.failed += 1
        elif outcome == "answered red":
            self.serials[CALLER].add(serial)
        elif outcome == "refused blue":
            self.blue_refused += 1
        elif outcome == "answered blue":
            self.blue_answered += 1

    @property
    def are_both_renewed(self) -> bool:
        """Whether each copy of red has used a second certificate."""
        return all(len(serials) > 1 for serials in self.serials.values())


def follow_logs(timeout_s: float, otherwise: str) -> Iterator[Line]:
    """Yield the new lines of both copies of red. On timeout, raise `BootstrapError(otherwise)`."""
    end_s = time.monotonic() + timeout_s
    WATCHER.unlink(missing_ok=True)
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as watcher:
        watcher.bind(str(WATCHER))
        WATCHER.chmod(0o660)  # the volume's group is red's
        while (left_s := end_s - time.monotonic()) > 0:
            watcher.settimeout(left_s)
            try:
                received = watcher.recv(_MAX_LINE_BYTES)
            except TimeoutError:
                break
            container, _, text = received.decode(errors="replace").partition(" ")
            yield Line(container, text)
    raise BootstrapError(f"{otherwise}; {SEE_LOGS}")
