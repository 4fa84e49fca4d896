"""Tracks services whose files did not fit in memory, and detects when space becomes available.

Retries are expensive: each fetches the secrets from a manager and renders the templates. So a
service is retried only after space was freed or its assignment changed.
"""

import os
from collections.abc import Collection
from pathlib import Path

from strongroom.agent.mounts.budget import MemoryBudget

_Space = tuple[int, int, int]


class Shortages:
    """Tracks the services whose files cannot be written until memory or tmpfs space is freed."""

    def __init__(self, budget: MemoryBudget) -> None:
        self._budget = budget
        self._needed_bytes: dict[str, int] = {}
        self._full_mounts: dict[str, tuple[Path, _Space]] = {}

    def await_budget(self, service_id: str, size: int) -> None:
        """Record that a service waits for `size` bytes of the node's memory budget."""
        self._needed_bytes[service_id] = size

    def await_space(self, service_id: str, path: Path) -> None:
        """Record that a service waits for more space in its tmpfs at `path`."""
        self._full_mounts[service_id] = path, _space_of(path)

    def forget(self, service_id: str) -> None:
        """Remove a service from the list of services that are waiting for free space."""
        self._needed_bytes.pop(service_id, None)
        self._full_mounts.pop(service_id, None)

    def keep_only(self, service_ids: Collection[str]) -> None:
        """Stop tracking the space needed by any service that is not in `service_ids`."""
        for service_id in {*self._needed_bytes, *self._full_mounts}.difference(service_ids):
            self.forget(service_id)

    def take_relieved(self) -> list[str]:
        """Return the ids of the services whose shortage of space seems to be over.

        These services are no longer tracked afterwards, so the caller must retry writing their
        files.
        """
        relieved = [
            service_id
            for service_id, (path, before) in self._full_mounts.items()
            if any(now > then for now, then in zip(_space_of(path), before, strict=True))
        ]
        promised = 0
        for service_id, size in sorted(self._needed_bytes.items(), key=lambda item: item[1]):
            if not self._budget.find_refusal(service_id, size, promised):
                relieved.append(service_id)
                promised += size
        for service_id in relieved:
            self.forget(service_id)
        return relieved


def _space_of(path: Path) -> _Space:
    try:
        found = os.statvfs(path)
    except OSError:
        return 0, 0, 0
    return found.f_blocks, found.f_bavail, found.f_favail
