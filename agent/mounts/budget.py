"""The node's memory: how much the agent may use, and how much of it the mounts have.

The kernel counts the pages of a tmpfs towards the control group of the process that writes them, so
files and the agent's own memory share that limit. RLIMIT_DATA and RLIMIT_AS limit only the process.
Source: docs/design/mounts.md#the-memory-budget.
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
"""The kernel's memory for the inodes and directory entries of one file and its link."""
_KERNEL_BYTES_PER_MOUNT: Final = 32_768
_DESCRIPTORS_PER_SERVICE: Final = 2
_SPARE_DESCRIPTORS: Final = 64


@dataclass(frozen=True, slots=True)
class NodeLimits:
    """The limits on memory and mounts that all services of a node share."""

    files_bytes: int
    staged_bytes: int
    """The memory limit for values that have arrived and are not in a mount yet."""
    assignments_bytes: int
    services: int
    """The maximum number of mounts, derived from the limit of open files."""

    @classmethod
    def measure(cls, budget_bytes: int | None) -> Self:
        """Return the limits of this process; `budget_bytes` lowers that of the files."""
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
    """Return the sizes in proc_pid_status(5) by their names, in bytes."""
    lines = (line.split() for line in Path("/proc/self/status").read_text().splitlines())
    return {words[0][:-1]: int(words[1]) * 1024 for words in lines if words[-1] == "kB"}


def memory_of(file_sizes: Iterable[int]) -> int:
    """Return the memory that a mount with files of these sizes takes."""
    page = resource.getpagesize()
    files = sum(-(-size // page) * page + _KERNEL_BYTES_PER_FILE for size in file_sizes)
    return _KERNEL_BYTES_PER_MOUNT + files


class MemoryBudget:
    """Tracks the memory of each service's files. An update that does not grow always fits.

    New services leave a margin, so that the files of mounted ones can grow. Superseded files do not
    count: the caller drops them when `take_surplus` names them.
    """

    def __init__(self, limits: NodeLimits) -> None:
        self._limits = limits
        self._current: dict[str, int] = {}
        self._superseded: dict[str, int] = {}
        self._current_bytes = 0
        self._superseded_bytes = 0

    @property
    def _free_bytes(self) -> int:
        """The unused part of the budget; negative if the budget was lowered below its use."""
        return self._limits.files_bytes - self._current_bytes

    def find_refusal(self, service_id: str, size: int, promised: int = 0) -> str:
        """Return why a service's files of `size` bytes do not fit, or "" if they do.

        `promised`: bytes that are already set aside for other services.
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
        """Record a service's new files; those before them are superseded."""
        before = self._current.get(service_id, 0)
        self._current[service_id] = size
        self._current_bytes += size - before
        self._superseded[service_id] = self._superseded.get(service_id, 0) + before
        self._superseded_bytes += before

    def forget_superseded(self, service_id: str) -> None:
        """Record that a service's mount has only its current files."""
        self._superseded_bytes -= self._superseded.pop(service_id, 0)

    def release(self, service_id: str) -> None:
        """Record that a service has no mount."""
        self._current_bytes -= self._current.pop(service_id, 0)
        self.forget_superseded(service_id)

    def take_surplus(self) -> Collection[str]:
        """Return the services whose superseded files must be dropped now, and forget those."""
        if self._superseded_bytes <= self._free_bytes:
            return ()
        surplus, self._superseded, self._superseded_bytes = self._superseded, {}, 0
        return [service_id for service_id, size in surplus.items() if size]
