"""Routes of the admin socket, for root of the manager's machine: init, join, unlock, recovery.

It is a unix socket with mode 0600 in a directory with mode 0700. A locked manager serves nothing
else. Source: ADR 0010.
"""

from typing import TYPE_CHECKING, Final

from fastapi import Request
from starlette.responses import Response

from strongroom.cluster.api.router import Lines, Router
from strongroom.cluster.api.routes_backup_files import send_file
from strongroom.cluster.manager.received_backup import RestoreSize
from strongroom.cluster.protocol.api import admin as api
from strongroom.cluster.protocol.api import backup_files
from strongroom.cluster.protocol.api.enrolment import OperatorEnrolment
from strongroom.cluster.protocol.api.status import EngineSpace

if TYPE_CHECKING:
    from strongroom.cluster.manager.lifecycle import Lifecycle


_FAILED: Final = "admin.failed"


def routes(admin: "Lifecycle") -> Router:
    """Return the routes of the admin socket."""
    router = Router()

    @router.public(api.read_local_status)
    async def read_local_status(_request: Request) -> api.LocalStatus:
        return await admin.status()

    @router.public(api.generate_unlock_key)
    async def generate_unlock_key(_request: Request, *, engine: str = "sqlite") -> api.NewUnlockKey:
        await admin.check_engine(engine)
        return {"unlock_key": admin.new_unlock_key()}

    @router.public(api.create_cluster)
    async def create_cluster(_request: Request, *, body: api.InitRequest) -> api.NewCluster:
        return await admin.init(body)

    @router.file(backup_files.create_backup_while_waiting)
    async def create_backup_while_waiting(_request: Request) -> Response:
        return send_file(await admin.create_backup_while_waiting())

    @router.public(api.receive_backup)
    async def receive_backup(
        _request: Request,
        *,
        body: bytes,
        at: int,
        number: int = 0,
        engine: str = "sqlite",
        file_bytes: int = 0,
        export_bytes: int = 0,
    ) -> api.ReceivedSize:
        size = RestoreSize(engine, file_bytes, export_bytes) if file_bytes else None
        return await admin.receive_backup(at, body, number, size)

    @router.stream(api.restore_backup)
    async def restore_backup(
        _request: Request, *, body: api.RestoreRequest
    ) -> Lines[api.Step | api.Restored]:
        return Lines(admin.restore(body), _FAILED)

    @router.stream(api.join_cluster)
    async def join_cluster(_request: Request, *, body: api.JoinRequest) -> Lines[api.Step]:
        return Lines(admin.join(body), _FAILED)

    @router.stream(api.unlock_manager)
    async def unlock_manager(_request: Request, *, body: api.UnlockRequest) -> Lines[api.Step]:
        return Lines(admin.unlock(body), _FAILED)

    @router.stream(api.migrate_store)
    async def migrate_store(_request: Request, *, body: api.MigrateRequest) -> Lines[api.Step]:
        return Lines(admin.migrate(body), _FAILED)

    @router.stream(api.recover_quorum)
    async def recover_quorum(_request: Request, *, body: api.RecoverRequest) -> Lines[api.Step]:
        return Lines(admin.recover_quorum(body), _FAILED)

    @router.public(api.renew_operator)
    async def renew_operator(_request: Request, *, body: api.RenewRequest) -> OperatorEnrolment:
        return await admin.renew_operator(body)

    @router.public(api.inspect_lost_quorum)
    async def inspect_lost_quorum(_request: Request) -> api.LostQuorum:
        return await admin.lost_quorum()

    @router.public(api.recover_space)
    async def recover_space(_request: Request) -> EngineSpace:
        return await admin.recover_space()

    return router
