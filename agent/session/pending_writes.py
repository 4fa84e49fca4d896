"""Retries failed writes of the agent's state, for example after the disk was full.

The agent works from memory, and needs the saved state only after a restart. So it keeps running
when a write fails. If the agent exited, no program could start, and no file would be delivered or
withdrawn.
"""

from collections.abc import Callable
from pathlib import Path
from typing import Final, NamedTuple

import structlog

from strongroom.cluster.host.disk_space import is_disk_full

log = structlog.get_logger(__name__)

RETRY_S: Final = 5.0


class _Pending(NamedTuple):
    directory: Path
    write: Callable[[], object]
    failure: str


class PendingWrites:
    """Remembers the failed writes of the agent's state, and retries them."""

    def __init__(self) -> None:
        self._pending: dict[str, _Pending] = {}
        self._retry_at_s = 0.0

    def __contains__(self, part: str) -> bool:
        """Return whether the last write of the named `part` of the agent's state failed."""
        return part in self._pending

    @property
    def failure(self) -> str:
        """An error message with advice if the agent's state could not be saved, or else ""."""
        return next((pending.failure for pending in self._pending.values()), "")

    def attempt(self, part: str, directory: Path, write: Callable[[], object]) -> bool:
        """Call `write` to save a part of the agent's state, and return whether it succeeded.

        `part` is a name for that state, such as "certificate". `directory` is where it is saved,
        for error messages. A failed write is retried later, unless a newer write of the same `part`
        replaces it.
        """
        try:
            write()
        except OSError as error:
            failure = describe_write_failure(error, directory)
            if all(pending.failure != failure for pending in self._pending.values()):
                log.warning("agent.state_not_saved", part=part, reason=failure)
            self._pending[part] = _Pending(directory, write, failure)
            return False
        if self._pending.pop(part, None) is not None and not self._pending:
            log.info("agent.state_saved")
        return True

    def retry_if_due(self, now_s: float) -> None:
        """Repeat the failed writes, at most every `RETRY_S`."""
        if self._pending and now_s >= self._retry_at_s:
            self._retry_at_s = now_s + RETRY_S
            for part, pending in list(self._pending.items()):
                self.attempt(part, pending.directory, pending.write)


def describe_write_failure(error: OSError, directory: Path) -> str:
    """Return why a write in a directory has failed, and what to do."""
    if is_disk_full(error):
        return f"the disk of {directory} is full; free space on it"
    return f"cannot write in {directory}: {error.strerror}; check its disk"
