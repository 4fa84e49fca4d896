"""Routes for downloading backups (`/v1/backup`) and exported audit logs."""

from collections.abc import AsyncGenerator
from typing import Final

import structlog
from fastapi import Request
from starlette.responses import Response

from strongroom.cluster.api.edge import Edge
from strongroom.cluster.api.router import Router, Stream
from strongroom.cluster.backup.creating import Backups, Base
from strongroom.cluster.backup.export_copies import ExportCopies
from strongroom.cluster.control.fair_slots import FairSlots
from strongroom.cluster.protocol.api import backup_files as api
from strongroom.cluster.protocol.api.declaration import BYTES_TYPE
from strongroom.cluster.protocol.errors import ClusterError
from strongroom.cluster.protocol.ids import Revision

log = structlog.get_logger(__name__)

MAX_CONCURRENT: Final = 3
"""The maximum number of backups that a manager creates at once, to limit CPU use.

Each client may create only one backup at a time.
"""
RESERVED: Final = 1
"""How many of the slots for concurrent backups are reserved for admins."""


def backup_routes(edge: Edge, backups: Backups) -> Router:
    """Return the routes that create backups."""
    router = Router(edge)
    slots = FairSlots(MAX_CONCURRENT, RESERVED, each=1)

    @router.file(api.create_backup)
    async def create_backup(
        request: Request,
        *,
        since: str | None = None,
        base: str = "0" * 64,
        exported: int | None = None,
    ) -> Response:
        principal = await edge.principal(request)
        continued = None if since is None else Base(Revision.parse(since), base, exported or 0)
        busy = "other backups are being created on this manager; try again later"
        release = slots.acquire(principal, busy)
        try:
            parts = await backups.create(principal, base=continued)
        except BaseException:
            release()
            raise

        async def end() -> None:
            release()
            await parts.aclose()

        return Stream(_log_failure(parts), BYTES_TYPE, end)

    router.read(api.record_stored_backup)(backups.record_stored)
    return router


def export_routes(edge: Edge, copies: ExportCopies) -> Router:
    """Return the routes through which other managers copy this manager's exported audit logs."""
    router = Router(edge)
    router.read(api.list_audit_exports)(copies.list_for)

    @router.file(api.get_audit_export)
    async def get_audit_export(request: Request, name: str) -> Response:
        return send_file(await copies.read_for(await edge.principal(request), name))

    return router


def send_file(parts: AsyncGenerator[bytes]) -> Response:
    """Return a response that sends a file in parts."""
    return Stream(_log_failure(parts), BYTES_TYPE, parts.aclose)


async def _log_failure(parts: AsyncGenerator[bytes]) -> AsyncGenerator[bytes]:
    """Yield the chunks from `parts`, and log and re-raise any ClusterError.

    The HTTP status has already been sent, so the client sees only a truncated response.
    """
    try:
        async for part in parts:
            yield part
    except ClusterError as error:
        log.warning("backup.ended", code=error.code, reason=error.message)
        raise
