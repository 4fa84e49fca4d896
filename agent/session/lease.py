"""Tracks and stores the lease: how long files may stay without a manager's confirmation.

An evicted node wipes its files when a manager tells it to. But a node that is cut off never hears
that. So a service can put a *lease* on a file (`wipe_on_lease_loss`). The agent keeps asking a
manager to renew the lease, and removes the file if the lease runs out.

A renewal counts from the moment the request was sent, and is measured on CLOCK_BOOTTIME. So a slow
network, a suspended machine or a changed date cannot extend the lease. A file can set its own
duration. Otherwise the manager's response sets it.

`Lease` must not read a clock or do any I/O. Source:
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
"""The time allowed for finding a working manager, including one attempt that times out."""
_OPEN_REQUESTS: Final = 64
"""The maximum number of pending lease requests that the agent remembers.

Without a limit, requests would pile up on a connection that stays open during a long outage.
"""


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
        """The (connection id, time sent) of each pending lease request, by sequence number."""
        self._number = 0
        self._newest_s: dict[int, float] = {}
        """When the last lease request was sent on each connection, by connection id."""

    def covers(self, file: FileSpec, now_s: float) -> bool:
        """Return whether `file` has no lease, or a lease that is still valid at `now_s`.

        A rendered template also expires as soon as the lease of any secret in it expires.
        """
        sources: tuple[FileSpec | Inserted, ...] = (file, *(file.template or ()))
        return all(self._lasts(source, now_s) for source in sources if source.wipe_on_lease_loss)

    def _lasts(self, source: FileSpec | Inserted, now_s: float) -> bool:
        if self._granted is None:
            return False
        lease_s = self._granted.lease_s if source.lease_s is None else source.lease_s
        return now_s < self._granted.sent_s + lease_s

    def left_s(self, now_s: float) -> float | None:
        """Return the seconds until the node's lease expires, or None if it has no lease.

        The result is negative after the lease has expired.
        """
        if self._granted is None:
            return None
        return self._granted.sent_s + self._granted.lease_s - now_s

    def ask(self, connection_id: int, now_s: float) -> int:
        """Record a lease request sent on `connection_id`, and return its sequence number."""
        self._number += 1
        self._asked[self._number] = (connection_id, now_s)
        self._asked.pop(self._number - _OPEN_REQUESTS, None)
        self._newest_s[connection_id] = now_s
        return self._number

    def grant(self, connection_id: int, number: int, lease_s: float) -> Grant | None:
        """Record a manager's response to lease request `number`, and return the new lease.

        Returns None, leaving the lease unchanged, if that request is not pending on this
        connection. The same happens if a later request has already been granted.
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
        """Return whether it is time to send the next lease request on this connection.

        Requests are sent three times per lease, whose length is `lease_s`.
        """
        newest_s = self._newest_s.get(connection_id)
        return newest_s is None or now_s >= newest_s + lease_s / _REQUESTS_PER_LEASE

    def is_response_overdue(self, connection_id: int, lease_s: float, now_s: float) -> bool:
        """Return whether a lease request has timed out, so that another manager should be tried.

        The timeout is normally a third of `lease_s`, the lease's duration. It can be shorter for a
        short lease, to leave time for finding another manager.
        """
        oldest = min(
            (sent for on, sent in self._asked.values() if on == connection_id), default=now_s
        )
        period_s = lease_s / _REQUESTS_PER_LEASE
        spare_s = lease_s - period_s - _SEARCH_S
        return now_s - oldest >= (spare_s if 0 < spare_s < period_s else period_s)

    def forget(self, connection_id: int) -> None:
        """Forget the pending lease requests of a connection that has closed."""
        self._asked = {n: a for n, a in self._asked.items() if a[0] != connection_id}
        self._newest_s.pop(connection_id, None)


class _Stored(msgspec.Struct, frozen=True):
    boot_id: str
    sent_s: float
    lease_s: float


class LeaseFile:
    """Stores the node's current lease on disk, so that it survives an agent restart.

    The stored lease is invalid after a reboot, because CLOCK_BOOTTIME starts again at 0.
    """

    def __init__(self, path: Path, boot_id: str) -> None:
        self._path = path
        self._boot_id = boot_id

    def save(self, granted: Grant) -> None:
        """Write the lease `granted` to the file, and flush it to disk."""
        stored = _Stored(self._boot_id, granted.sent_s, granted.lease_s)
        durable.replace(self._path, msgspec.json.encode(stored))

    def load(self) -> Grant | None:
        """Return the saved lease, or None if no lease was saved since the machine booted."""
        content = durable.read(self._path)
        try:
            stored = msgspec.json.decode(content or b"", type=_Stored)
        except UNDECODABLE:
            return None
        if stored.boot_id != self._boot_id:
            return None
        return Grant(stored.sent_s, stored.lease_s)
