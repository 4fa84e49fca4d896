"""The admin socket's routes, with which root initializes, joins, unlocks or recovers a manager.

The admin socket is a Unix socket with mode 0600 in a directory with mode 0700. Both are owned by
the user that the manager runs as, so the manager's hooks can call these routes too. A locked
manager accepts no other commands. Source: ADR 0010.
"""

from typing import TYPE_CHECKING, Final

from fastapi import Request
from starlette.responses import Response

from strongroom.cluster.api.router import Router
from strongroom.cluster.api.routes_backup_files import send_file
from strongroom.cluster.manager.recovery.received_backup import RestoreSize
from strongroom.cluster.protocol.api import admin as api
from strongroom.cluster.protocol.api import backup_files

if TYPE_CHECKING:
    from strongroom.cluster.manager.lifecycle import Lifecycle


_FAILED: Final = "admin.failed"


def routes(admin: Lifecycle) -> Router:
    """Return the routes of the admin socket."""
    router = Router()
    router.anonymous(api.read_local_status)(admin.status)

    @router.anonymous(api.generate_unlock_key)
    async def generate_unlock_key(*, engine: str = "sqlite") -> api.NewUnlockKey:
        await admin.check_engine(engine)
        return {"unlock_key": admin.new_unlock_key()}

    router.anonymous(api.create_cluster)(admin.init)

    @router.file(backup_files.create_backup_while_waiting)
    async def create_backup_while_waiting(_request: Request) -> Response:
        return send_file(await admin.create_backup_while_waiting())

    @router.anonymous(api.receive_backup)
    async def receive_backup(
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

    router.progress(api.restore_backup, _FAILED)(admin.restore)
    router.progress(api.join_cluster, _FAILED)(admin.join)
    router.progress(api.unlock_manager, _FAILED)(admin.unlock)
    router.progress(api.migrate_store, _FAILED)(admin.migrate)
    router.progress(api.recover_quorum, _FAILED)(admin.recover_quorum)
    router.anonymous(api.renew_operator)(admin.renew_operator)
    router.anonymous(api.inspect_lost_quorum)(admin.lost_quorum)
    router.anonymous(api.recover_space)(admin.recover_space)
    return router
