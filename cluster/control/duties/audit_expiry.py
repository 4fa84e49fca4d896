"""Deletes old audit exports, on every manager. Each deletion is audited first."""

import asyncio
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import structlog

from strongroom.cluster.control.policy import Action, Principal, Resource, authorize
from strongroom.cluster.control.requests import Requests
from strongroom.cluster.host.tracebacks import describe_failure
from strongroom.cluster.protocol.errors import ClusterError, IntegrityError
from strongroom.cluster.store.audit_export import archive_paths
from strongroom.cluster.store.steps import Write

log = structlog.get_logger(__name__)

POLL_S: Final = 3_600.0


@dataclass(frozen=True, slots=True)
class AuditExpiry:
    """Applies `audit_keep_days` to the export files in one manager's data directory."""

    requests: Requests
    directory: Path
    own: Principal
    """This manager's identity, which the audit log records for each deleted export file."""
    keep_s: float | None
    """An export file is deleted once it is this many seconds older than the newest export file.

    None disables the deletion.
    """

    async def run(self) -> None:
        """Delete expired audit export files every hour; return at once if `keep_s` is None."""
        while self.keep_s is not None:
            await asyncio.sleep(POLL_S)
            try:
                await self.expire()
            except IntegrityError:
                raise
            except (ClusterError, OSError) as error:
                log.warning(
                    "audit.not_expired", error=type(error).__name__, trace=describe_failure(error)
                )

    async def expire(self) -> list[str]:
        """Delete the expired audit export files, and return their names.

        Age is measured from the newest file, not from the current time. Otherwise a clock that
        jumps ahead would cause all export files to be deleted.
        """
        old = await asyncio.to_thread(self._list_old_files)
        for path in old:
            now = self.requests.clock.now()
            entry = authorize(self.own, Action.AUDIT_EXPIRE, Resource("audit"), now, path.name)
            await self.requests.store.commit(Write((), (entry,)))
            await asyncio.to_thread(path.unlink, missing_ok=True)
            log.info("audit.archive_removed", archive=path.name)
        return [path.name for path in old]

    def _list_old_files(self) -> list[Path]:
        times = [(path, path.stat().st_mtime) for path in archive_paths(self.directory)]
        if self.keep_s is None or not times:
            return []
        end = max(time for _, time in times) - self.keep_s
        return [path for path, time in times if time < end]
