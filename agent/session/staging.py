"""Buffers encrypted secret values until they are written to a mount, within a memory limit.

When the buffer is full, values are dropped, and only their sizes are remembered. That is rare,
because managers send values in small batches. But values pile up while their services keep failing.

This module must not decrypt a value or do any IO.
"""

from collections.abc import Iterable, Mapping
from collections.abc import Set as AbstractSet

from strongroom.cluster.pki.node_envelope import SealedValue
from strongroom.cluster.protocol.wire import VersionKey


class StagedValues:
    """A buffer for encrypted secret values that have not been written to a mount yet.

    A `limit_bytes` of 0 means that the buffer has no size limit.
    """

    def __init__(self, limit_bytes: int) -> None:
        self.limit_bytes = limit_bytes
        self.values: dict[VersionKey, SealedValue] = {}
        self.dropped: dict[VersionKey, int] = {}
        """The sizes of the values that were dropped to save memory."""
        self._size_bytes = 0
        self.unwanted: set[VersionKey] = set()
        """The secret versions that the agent has dropped and does not want for now.

        Only suspended services, which get no updates at present, need these versions. A manager may
        resend them anyway.
        """
        self._leftover: frozenset[VersionKey] = frozenset()
        """The secret versions that were still buffered after the last update of the mounts."""

    def add(self, values: Mapping[VersionKey, SealedValue]) -> None:
        """Add `values` to the buffer. If the buffer overflows, drop values until it fits.

        Values are dropped in this order, and the largest first within each group:

        1. Values that no service can use at present.
        2. Values that the agent has already tried to mount, without success.
        3. All other values.
        """
        for key, value in values.items():
            if key not in self.values:
                self.values[key] = value
                self._size_bytes += len(value.sealed)
            self.dropped.pop(key, None)
        if not 0 < self.limit_bytes < self._size_bytes:
            return
        for key in sorted(self.values, key=self._rank, reverse=True):
            self._drop(key)
            if self._size_bytes <= self.limit_bytes:
                return

    def size_of(self, key: VersionKey) -> int:
        """Return the size in bytes of a version's buffered or dropped value, or 0 if unknown."""
        return len(self.values[key].sealed) if key in self.values else self.dropped.get(key, 0)

    def set_aside(self, keys: AbstractSet[VersionKey]) -> None:
        """Drop the values of the versions in `keys`, because no service can use them at present.

        Call this after each update of the mounts. The agent does not request these values until
        `want_again` is called.
        """
        for key in self.values.keys() & keys:
            self._drop(key)
        self.unwanted, self._leftover = set(keys), frozenset(self.values)

    def want_again(self, keys: AbstractSet[VersionKey]) -> None:
        """Mark the dropped versions in `keys` as missing, so that the agent requests them again."""
        for key in keys:
            self.dropped.pop(key, None)
            self.unwanted.discard(key)

    def discard(self, keys: Iterable[VersionKey]) -> None:
        """Remove the values of the versions in `keys` from the buffer, and forget their sizes."""
        for key in keys:
            self.dropped.pop(key, None)
            if (value := self.values.pop(key, None)) is not None:
                self._size_bytes -= len(value.sealed)

    def keep_only(self, keys: AbstractSet[VersionKey]) -> None:
        """Forget all values except those in `keys`."""
        self.discard((self.values.keys() | self.dropped.keys()) - keys)

    def _rank(self, key: VersionKey) -> tuple[bool, bool, int]:
        return key in self.unwanted, key in self._leftover, self.size_of(key)

    def _drop(self, key: VersionKey) -> None:
        self.dropped[key] = size = len(self.values.pop(key).sealed)
        self._size_bytes -= size
