"""Calculates how much memory the agent may use, and tracks how much the services' files take.

The kernel charges tmpfs pages to the cgroup of the process that writes them. The services' files
and the agent's own memory therefore share the cgroup's memory limit. RLIMIT_DATA and RLIMIT_AS do
not count the files. Source: docs/design/mounts.md#the-memory-budget.
"""

import resource
from collections.abc import Collection, Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Self

from strongroom.cluster.host.memory import usable_memory

_MIB: Final = 1024 * 1024
_MOST_RESERVED: Final = 512 * _MIB
_LEAST_SHARE: Final = _MIB
_UPDATE_MARGIN: Final = 8 * _MIB
_KERNEL_BYTES_PER_FILE: Final = 2_560
"""The estimated kernel memory (inodes and directory entries) for each file of a service."""
_KERNEL_BYTES_PER_MOUNT: Final = 32_768
_DESCRIPTORS_PER_SERVICE: Final = 2
_SPARE_DESCRIPTORS: Final = 64


@dataclass(frozen=True, slots=True)
class NodeLimits:
    """The limits on memory and mounts that all services of a node share."""

    files_bytes: int
    staged_bytes: int
    """The memory limit for secret values that were received but not yet written to a tmpfs."""
    assignments_bytes: int
    services: int
    """The maximum number of services on this node, derived from the limit on open files."""

    @classmethod
    def measure(cls, budget_bytes: int | None) -> Self:
        """Calculate the limits from the memory and file descriptors available to this process.

        `budget_bytes`, if given, is an upper bound on the memory for the services' files.
        """
        used = _process_memory()
        free = max(usable_memory() - used.get("VmRSS", 0), 0)
        reserved = min(free // 3, _MOST_RESERVED)
        staged, assignments = reserved // 2, reserved // 3
        for kind, counted in ((resource.RLIMIT_DATA, "VmData"), (resource.RLIMIT_AS, "VmSize")):
            if (limit := resource.getrlimit(kind)[0]) != resource.RLIM_INFINITY:
                share = (limit - used.get(counted, 0)) // 4
                staged, assignments = min(staged, share), min(assignments, share)
        descriptors = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
        return cls(
            files_bytes=min(free - reserved, budget_bytes or free),
            staged_bytes=max(staged, _LEAST_SHARE),
            assignments_bytes=max(assignments, _LEAST_SHARE),
            services=(descriptors - _SPARE_DESCRIPTORS) // _DESCRIPTORS_PER_SERVICE,
        )


def _process_memory() -> dict[str, int]:
    """Return the memory fields of /proc/self/status, such as `VmRSS`, in bytes."""
    lines = (line.split() for line in Path("/proc/self/status").read_text().splitlines())
    return {words[0][:-1]: int(words[1]) * 1024 for words in lines if words[-1] == "kB"}


def memory_of(file_sizes: Iterable[int]) -> int:
    """Estimate the bytes of memory used by a tmpfs that contains files of the given sizes."""
    page = resource.getpagesize()
    files = sum(-(-size // page) * page + _KERNEL_BYTES_PER_FILE for size in file_sizes)
    return _KERNEL_BYTES_PER_MOUNT + files


class MemoryBudget:
    """Tracks the memory used by each service's files, and enforces the node's total limit.

    A new service must leave some memory free, so that existing services can grow. An update that
    needs no additional memory is always accepted.

    Old copies of replaced files do not count towards the limit. Instead, `take_surplus` tells the
    caller when to delete them.
    """

    def __init__(self, limits: NodeLimits) -> None:
        self._limits = limits
        self._current: dict[str, int] = {}
        self._superseded: dict[str, int] = {}
        self._current_bytes = 0
        self._superseded_bytes = 0

    @property
    def _free_bytes(self) -> int:
        """The memory still available for services' files. Negative if use exceeds the limit."""
        return self._limits.files_bytes - self._current_bytes

    def find_refusal(self, service_id: str, size: int, promised: int = 0) -> str:
        """Return why the node has no room for a service's files, or "" if they fit.

        `size` is the total size of the files in bytes. `promised` is the number of free bytes that
        are already reserved for other services.
        """
        budget, before = self._limits.files_bytes, self._current.get(service_id)
        if before is None and len(self._current) >= self._limits.services:
            return (
                "the agent may not open files for more services; move some to other nodes, or "
                "raise its limit of open files and restart it"
            )
        growth = size + min(budget // 16, _UPDATE_MARGIN) if before is None else size - before
        if growth <= max(self._free_bytes - promised, 0):
            return ""
        return (
            f"its files need {size} bytes, and the node's budget of {budget} is used up; move "
            "services to other nodes, or raise the agent's budget_bytes or memory limit"
        )

    def record(self, service_id: str, size: int) -> None:
        """Record that a service's files were replaced by new files that take `size` bytes."""
        before = self._current.get(service_id, 0)
        self._current[service_id] = size
        self._current_bytes += size - before
        self._superseded[service_id] = self._superseded.get(service_id, 0) + before
        self._superseded_bytes += before

    def forget_superseded(self, service_id: str) -> None:
        """Record that the old copies of a service's replaced files have been deleted."""
        self._superseded_bytes -= self._superseded.pop(service_id, 0)

    def release(self, service_id: str) -> None:
        """Return a removed service's memory to the node's budget."""
        self._current_bytes -= self._current.pop(service_id, 0)
        self.forget_superseded(service_id)

    def take_surplus(self) -> Collection[str]:
        """Return the ids of services whose old, replaced files must be deleted to free memory.

        The memory is counted as free from now on, so the caller must delete those files.
        """
        if self._superseded_bytes <= self._free_bytes:
            return ()
        surplus, self._superseded, self._superseded_bytes = self._superseded, {}, 0
        return [service_id for service_id, size in surplus.items() if size]
