"""Routes of the admin socket, for root of the manager's machine: init, join, unlock, recovery.

It is a unix socket with mode 0600 in a directory with mode 0700. A locked manager serves nothing
else. Source: ADR 0010.
"""

from collections.abc import AsyncIterator, Callable
from dataclasses import asdict
from typing import TYPE_CHECKING, Annotated, Final

import msgspec
import structlog
from fastapi import Query, Request
from starlette.responses import Response, StreamingResponse

from strongroom.cluster.api.application import Router
from strongroom.cluster.api.edge import decoded
from strongroom.cluster.api.error_map import json_response
from strongroom.cluster.api.routes_backup_files import send_file
from strongroom.cluster.doctor.members import MemberChecks
from strongroom.cluster.manager.received_backup import RestoreSize
from strongroom.cluster.protocol.admin import (
    InitRequest,
    JoinRequest,
    MigrateRequest,
    RecoverRequest,
    RenewRequest,
    Restored,
    RestoreRequest,
    Step,
    UnlockRequest,
)
from strongroom.cluster.protocol.api import backup_files
from strongroom.cluster.protocol.errors import ClusterError

if TYPE_CHECKING:
    from strongroom.cluster.manager.lifecycle import Lifecycle


log = structlog.get_logger(__name__)

MOST_FILES: Final = 10_000
"""Increments that one restore takes."""
MOST_BYTES: Final = 2**50


def doctor_routes(members: Callable[[], MemberChecks]) -> Router:
    """Return the route for `strongroom doctor`; `members` raises while the manager is locked."""
    router = Router(prefix="/admin", tags=["admin"])

    @router.get("/doctor")
    async def look() -> Response:
        """Check expiry dates, and the clocks and certificates of all managers."""
        found = await members().run()
        return json_response({"checks": [asdict(check) for check in found]})

    return router


def routes(admin: "Lifecycle") -> Router:
    """Return the routes of the admin socket."""
    router = Router(prefix="/admin", tags=["admin"])

    @router.post("/unlock-key")
    async def new_unlock_key(engine: str = "sqlite") -> Response:
        """Return a new unlock key, if a store can be created on this engine; the client saves it
        before it creates or joins a cluster."""
        await admin.check_engine(engine)
        return json_response({"unlock_key": admin.new_unlock_key()})

    @router.post("/init")
    async def init(request: Request) -> Response:
        """Create a cluster with this manager as its first."""
        return json_response(await admin.init(await decoded(request, InitRequest)))

    @router.file(backup_files.create_backup_while_waiting)
    async def create_backup_while_waiting(_request: Request) -> Response:
        return send_file(await admin.create_backup_while_waiting())

    @router.post("/backup")
    async def receive_backup(
        request: Request,
        *,
        at: int,
        number: Annotated[int, Query(ge=0, le=MOST_FILES)] = 0,
        engine: str = "sqlite",
        file_bytes: Annotated[int, Query(ge=0, le=MOST_BYTES)] = 0,
        export_bytes: Annotated[int, Query(ge=0, le=MOST_BYTES)] = 0,
    ) -> Response:
        """Take a part of a backup, which begins at byte `at`, at most 1 MiB; `restore` reads
        them. `number`: 0 for a whole backup, then its increments in order. `file_bytes`: the size
        of all files, `export_bytes`: of the audit exports in them; with these, the first part is
        refused if a restore onto `engine` does not fit on the disk."""
        size = RestoreSize(engine, file_bytes, export_bytes) if file_bytes else None
        return json_response(await admin.receive_backup(at, await request.body(), number, size))

    @router.post("/restore")
    async def restore(request: Request) -> Response:
        """Restore the backup that was sent into this empty manager; the answer is one line per
        step, and one with the first operator's certificate."""
        return _lines(admin.restore(await decoded(request, RestoreRequest)))

    @router.post("/join")
    async def join(request: Request) -> Response:
        """Join this manager to a cluster; the answer is one line per step."""
        return _lines(admin.join(await decoded(request, JoinRequest)))

    @router.post("/unlock")
    async def unlock(request: Request) -> Response:
        """Unlock this manager; the answer is one line per step, until a majority is unlocked."""
        return _lines(admin.unlock(await decoded(request, UnlockRequest)))

    @router.get("/status")
    async def status() -> Response:
        """Show this manager's state."""
        return json_response(await admin.status())

    @router.post("/operator-renew")
    async def renew_operator(request: Request) -> Response:
        """Renew an operator's certificate as local root."""
        return json_response(await admin.renew_operator(await decoded(request, RenewRequest)))

    @router.post("/migrate")
    async def migrate(request: Request) -> Response:
        """Move a single manager's store from SQLite to etcd; the answer is one line per step. It
        continues if the client disconnects."""
        return _lines(admin.migrate(await decoded(request, MigrateRequest)))

    @router.get("/lost-quorum")
    async def lost_quorum() -> Response:
        """Show this manager's data for the recovery of a lost quorum; an error if there is a
        quorum."""
        return json_response(await admin.lost_quorum())

    @router.post("/recover-quorum")
    async def recover_quorum(request: Request) -> Response:
        """Make a cluster of this manager alone, after the majority is lost for ever; the answer is
        one line per step. It continues if the client disconnects."""
        return _lines(admin.recover_quorum(await decoded(request, RecoverRequest)))

    @router.post("/recover-space")
    async def recover_space() -> Response:
        """Free space in this manager's engine and accept writes again."""
        return json_response(await admin.recover_space())

    return router


def _lines(steps: AsyncIterator[Step] | AsyncIterator[Step | Restored]) -> Response:
    return StreamingResponse(_encoded(steps), media_type="application/x-ndjson")


async def _encoded(
    steps: AsyncIterator[Step] | AsyncIterator[Step | Restored],
) -> AsyncIterator[bytes]:
    """Encode steps as lines; an error becomes the last line, since the status has been sent."""
    try:
        async for step in steps:
            yield msgspec.json.encode(step) + b"\n"
    except ClusterError as error:
        log.warning("admin.failed", code=error.code)
        yield msgspec.json.encode({"error": {"code": error.code, "message": error.message}}) + b"\n"
