"""The sealed values that have arrived and are not in a mount yet, within a memory limit (pure).

A manager of this release sends values in rounds that are well below the limit. An older one sends
all at once, and services that fail for a while retain theirs. Beyond the limit values are dropped,
and only their sizes are remembered. Must not open a value or do any IO.
"""

from collections.abc import Iterable, Mapping
from collections.abc import Set as AbstractSet

from strongroom.cluster.pki.node_envelope import SealedValue
from strongroom.cluster.protocol.wire import VersionKey


class StagedValues:
    """The staged values of one agent. `limit_bytes` 0: no limit."""

    def __init__(self, limit_bytes: int) -> None:
        self.limit_bytes = limit_bytes
        self.values: dict[VersionKey, SealedValue] = {}
        self.dropped: dict[VersionKey, int] = {}
        """The sizes of the values that were dropped to save memory."""
        self._size_bytes = 0
        self.unwanted: set[VersionKey] = set()
        """The versions that were dropped and not requested again. Older managers resend them."""
        self._leftover: frozenset[VersionKey] = frozenset()
        """The versions that were still staged after the last Apply."""

    def add(self, values: Mapping[VersionKey, SealedValue]) -> None:
        """Stage values. Beyond the limit drop unwanted ones, then leftovers, then the largest."""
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
        """Return the size of a staged or dropped value; else 0."""
        return len(self.values[key].sealed) if key in self.values else self.dropped.get(key, 0)

    def set_aside(self, keys: AbstractSet[VersionKey]) -> None:
        """After an Apply, drop the values of the services that are not tried again soon."""
        for key in self.values.keys() & keys:
            self._drop(key)
        self.unwanted, self._leftover = set(keys), frozenset(self.values)

    def want_again(self, keys: AbstractSet[VersionKey]) -> None:
        """Forget that values were dropped, so that they count as missing and are requested."""
        for key in keys:
            self.dropped.pop(key, None)
            self.unwanted.discard(key)

    def discard(self, keys: Iterable[VersionKey]) -> None:
        """Forget values completely."""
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
