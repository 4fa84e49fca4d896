"""Records the test clients' operations, each with its start time, end time, outcome and result.

An operation with an unknown outcome may take effect at any time after its start, or never. Its end
time is therefore infinity. The history is saved as JSON lines, so that it can be checked again
without running a cluster.
"""

import json
import math
import threading
from collections.abc import Iterable, Iterator
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path
from typing import Final, Literal, Self

Outcome = Literal["ok", "fail", "unknown"]
FOREVER: Final = math.inf


@dataclass(frozen=True, slots=True)
class Operation:
    """One read or write by a test client on the secret, service or node named by `key`."""

    number: int
    client: str
    key: str
    action: str
    argument: str = ""
    expected: int | None = None
    """For a conditional update, the spec number that the service must have; otherwise None."""
    start: float = 0.0
    end: float = FOREVER
    outcome: Outcome = "unknown"
    error: str = ""
    """The API's error code if the operation is known to have failed; otherwise empty."""
    result: int | None = None
    """The version or spec number in the response; None for a read that found nothing."""
    value: str = ""
    """The value that a read operation returned."""
    revision: str = ""
    manager: str = ""
    sends: int = 1
    least: int = 1
    """The lowest version number that this write is allowed to receive.

    It is above 1 after a restore, because a restored cluster skips some version numbers.
    """

    def __str__(self) -> str:
        condition = "" if self.expected is None else f" if {self.expected}"
        call = f"{self.action}({self.argument}{condition})"
        shown = {
            "ok": f"-> {self.result} {self.value}".rstrip(),
            "fail": f"-> {self.error}",
            "unknown": "-> unknown",
        }[self.outcome]
        end = "  ...  " if self.end == FOREVER else f"{self.end:7.3f}"
        return (
            f"#{self.number:<5} {self.start:7.3f} {end} {self.client:<8} {self.key} {call} {shown}"
            f" [{self.manager} x{self.sends} @{self.revision}]"
        )


@dataclass(slots=True)
class History:
    """All client operations of one test run. Several threads may add operations at once."""

    operations: list[Operation] = field(default_factory=list)
    _lock: threading.Lock = field(default_factory=threading.Lock)
    _count: int = 0

    def next_number(self) -> int:
        """Return a unique sequence number for a new operation."""
        with self._lock:
            self._count += 1
            return self._count

    def add(self, operation: Operation) -> None:
        """Record an operation whose outcome is final."""
        with self._lock:
            self.operations.append(operation)

    def by_key(self) -> dict[str, list[Operation]]:
        """Group the operations by the object that they access, and sort them by start time."""
        with self._lock:
            found: dict[str, list[Operation]] = {}
            for operation in sorted(self.operations, key=lambda operation: operation.start):
                found.setdefault(operation.key, []).append(operation)
        return found

    def save(self, path: Path) -> None:
        """Write the operations to `path`, as one JSON object per line."""
        path.write_text(
            "".join(json.dumps(asdict(operation)) + "\n" for operation in self.operations)
        )

    @classmethod
    def load(cls, path: Path) -> Self:
        """Return a history that `save` wrote."""
        return cls([Operation(**json.loads(line)) for line in path.read_text().splitlines()])


def truncate_history(operations: Iterable[Operation], moment: float) -> Iterator[Operation]:
    """Yield the operations as they appeared at the time `moment`.

    A write that was still in progress gets the outcome `unknown`. Unfinished reads, and operations
    that started later, are omitted.
    """
    for operation in operations:
        if operation.start > moment:
            continue
        if operation.end <= moment:
            yield operation
        elif operation.action not in {"read", "issue"}:
            yield replace(operation, end=FOREVER, outcome="unknown", result=None)
