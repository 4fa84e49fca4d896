"""Leases: how long files may stay without confirmation by a manager, and the stored grant.

An evicted node wipes its files when a manager tells it to. But a node that is cut off never hears
that. For secrets where this matters, a service can ask for a *lease*: the agent keeps requesting a
confirmation, and removes the file by itself if none comes. A file with `wipe_on_lease_loss` may
stay until

    the sending of the newest request that was granted + the file's lease

For example, with a lease of 60 s: a request is sent at second 100, and granted at 103. Unless a
later one is granted, the file is removed at 160.

A file without its own lease uses the node's, which comes with each grant. The time counts from
sending, on CLOCK_BOOTTIME, so a slow network, a suspended machine or a changed date cannot extend
it. `Lease` must not read a clock or do any I/O. Source:
docs/design/adr/0006-session-protocol.md#how-a-lease-is-counted.
"""

from dataclasses import dataclass
from pathlib import Path
from typing import Final

import msgspec

from strongroom.cluster.host import durable
from strongroom.cluster.protocol.undecodable import UNDECODABLE
from strongroom.cluster.protocol.wire import FileSpec, Inserted

_REQUESTS_PER_LEASE: Final = 3
_SEARCH_S: Final = 16.0
"""The time needed to find a manager, even if the first one hangs until the response timeout."""
_OPEN_REQUESTS: Final = 64
"""The most requests that are remembered. A connection may stay open through a long outage."""


@dataclass(frozen=True, slots=True)
class Grant:
    """A lease granted by a manager: `lease_s` seconds from the time the request was sent."""

    sent_s: float
    lease_s: float


class Lease:
    """One agent's lease, shared by all its connections to managers.

    Times are CLOCK_BOOTTIME seconds.
    """

    def __init__(self, granted: Grant | None) -> None:
        self._granted = granted
        self._asked: dict[int, tuple[int, float]] = {}
        """The pending requests by number, each with its connection and the time of sending."""
        self._number = 0
        self._newest_s: dict[int, float] = {}
        """When the last request was sent on each connection."""

    def covers(self, file: FileSpec, now_s: float) -> bool:
        """Return whether a file may exist at `now_s`.

        A rendered template contains other secrets, so it ends with the first of their leases too.
        """
        sources: tuple[FileSpec | Inserted, ...] = (file, *(file.template or ()))
        return all(self._lasts(source, now_s) for source in sources if source.wipe_on_lease_loss)

    def _lasts(self, source: FileSpec | Inserted, now_s: float) -> bool:
        if self._granted is None:
            return False
        lease_s = self._granted.lease_s if source.lease_s is None else source.lease_s
        return now_s < self._granted.sent_s + lease_s

    def left_s(self, now_s: float) -> float | None:
        """Return the time left of the node's lease: negative after its end, None without one."""
        if self._granted is None:
            return None
        return self._granted.sent_s + self._granted.lease_s - now_s

    def ask(self, connection_id: int, now_s: float) -> int:
        """Record a request sent over `connection_id` now, and return its number."""
        self._number += 1
        self._asked[self._number] = (connection_id, now_s)
        self._asked.pop(self._number - _OPEN_REQUESTS, None)
        self._newest_s[connection_id] = now_s
        return self._number

    def grant(self, connection_id: int, number: int, lease_s: float) -> Grant | None:
        """Accept a manager's response; return the grant if it is newer than the current one.

        Ignores the number of a request that was never sent, was granted before, or was sent over
        another connection.
        """
        asked_on, sent_s = self._asked.get(number, (None, 0.0))
        if asked_on != connection_id:
            return None
        # Older requests of this connection are dropped too: their grants would end earlier.
        self._asked = {n: a for n, a in self._asked.items() if n > number or a[0] != connection_id}
        if self._granted is not None and sent_s <= self._granted.sent_s:
            return None
        self._granted = Grant(sent_s, max(lease_s, 0.0))
        return self._granted

    def is_due(self, connection_id: int, lease_s: float, now_s: float) -> bool:
        """Return whether a connection's next request is due: one every third of a lease."""
        newest_s = self._newest_s.get(connection_id)
        return newest_s is None or now_s >= newest_s + lease_s / _REQUESTS_PER_LEASE

    def is_response_overdue(self, connection_id: int, lease_s: float, now_s: float) -> bool:
        """Return whether a request has been pending so long that other managers are tried.

        That is so when the last third of the lease remains, or `_SEARCH_S` if that is more and
        fits.
        """
        oldest = min(
            (sent for on, sent in self._asked.values() if on == connection_id), default=now_s
        )
        period_s = lease_s / _REQUESTS_PER_LEASE
        spare_s = lease_s - period_s - _SEARCH_S
        return now_s - oldest >= (spare_s if 0 < spare_s < period_s else period_s)

    def forget(self, connection_id: int) -> None:
        """Drop the requests sent over a connection that is gone."""
        self._asked = {n: a for n, a in self._asked.items() if a[0] != connection_id}
        self._newest_s.pop(connection_id, None)


class _Stored(msgspec.Struct, frozen=True):
    boot_id: str
    sent_s: float
    lease_s: float


class LeaseFile:
    """The current grant on disk, for the agent's next process.

    Valid within one boot only, because CLOCK_BOOTTIME starts again at 0.
    """

    def __init__(self, path: Path, boot_id: str) -> None:
        self._path = path
        self._boot_id = boot_id

    def save(self, granted: Grant) -> None:
        """Save a grant; it is durable on return."""
        stored = _Stored(self._boot_id, granted.sent_s, granted.lease_s)
        durable.replace(self._path, msgspec.json.encode(stored))

    def load(self) -> Grant | None:
        """Return the grant that an earlier process saved in this boot, or None."""
        content = durable.read(self._path)
        try:
            stored = msgspec.json.decode(content or b"", type=_Stored)
        except UNDECODABLE:
            return None
        if stored.boot_id != self._boot_id:
            return None
        return Grant(stored.sent_s, stored.lease_s)
