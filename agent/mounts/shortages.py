"""Remembers the services that failed for lack of space, and finds out when there is more.

Until then they are not tried again, unless their assignment changes: each attempt needs their
values from a manager, and renders their templates.
"""

import os
from collections.abc import Collection
from pathlib import Path

from strongroom.agent.mounts.budget import MemoryBudget

_Space = tuple[int, int, int]


class Shortages:
    """Tracks the memory or tmpfs space that each failed service waits for."""

    def __init__(self, budget: MemoryBudget) -> None:
        self._budget = budget
        self._needed_bytes: dict[str, int] = {}
        self._full_mounts: dict[str, tuple[Path, _Space]] = {}

    def await_budget(self, service_id: str, size: int) -> None:
        """Record that a service waits for `size` bytes of the node's budget."""
        self._needed_bytes[service_id] = size

    def await_space(self, service_id: str, path: Path) -> None:
        """Record that a service waits for more space in its tmpfs at `path`."""
        self._full_mounts[service_id] = path, _space_of(path)

    def forget(self, service_id: str) -> None:
        """Stop waiting for a service."""
        self._needed_bytes.pop(service_id, None)
        self._full_mounts.pop(service_id, None)

    def keep_only(self, service_ids: Collection[str]) -> None:
        """Forget all services except those in `service_ids`."""
        for service_id in {*self._needed_bytes, *self._full_mounts}.difference(service_ids):
            self.forget(service_id)

    def take_relieved(self) -> list[str]:
        """Return the services that may fit now, and stop waiting for them."""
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
