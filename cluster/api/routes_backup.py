"""`/v1/backup`: sends a backup as one file. Also recovery keys, and nodes after a restore."""

from collections.abc import AsyncGenerator
from typing import Annotated, Final

import msgspec
import structlog
from fastapi import Query, Request
from starlette.responses import Response

from strongroom.cluster.api.application import Router
from strongroom.cluster.api.edge import Edge, decoded
from strongroom.cluster.api.routes_events import HeldStream
from strongroom.cluster.backup.creating import Backups, Base, RecoveryKeys
from strongroom.cluster.control.fair_slots import FairSlots
from strongroom.cluster.control.operations.enrolment import Enrolment
from strongroom.cluster.protocol.errors import ClusterError
from strongroom.cluster.protocol.ids import Revision

log = structlog.get_logger(__name__)

MAX_CONCURRENT: Final = 3
"""Backups at the same time on one manager, one for each caller; each uses the CPU."""
RESERVED: Final = 1
"""Of them, reserved for admins."""
CALL_WAIT_S: Final = 20.0


class RecoveryKeyDraft(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The cluster's half of a recovery key; bytes in base64."""

    public_key: bytes
    proof_key: bytes

    def __repr__(self) -> str:
        return "RecoveryKeyDraft(<redacted>)"


def routes(
    edge: Edge,
    backups: Backups,
    recovery_keys: RecoveryKeys,
    enrolment: Enrolment,
) -> Router:
    """Return the routes of backups."""
    router = Router(prefix="/v1", tags=["backup"])
    places = FairSlots(MAX_CONCURRENT, RESERVED, each=1)

    @router.get("/backup")
    async def create_backup(
        request: Request,
        since: Annotated[str | None, Query(max_length=100)] = None,
        base: Annotated[str, Query(pattern="^[0-9a-f]{64}$")] = "0" * 64,
    ) -> Response:
        """Return a backup of the whole store at one revision: a file of ciphertext. With the
        revision `since` and the last 32 bytes `base` (in hex) of an earlier one, return an
        increment of that. The request is audited. An incomplete file lacks its digest."""
        principal = await edge.principal(request)
        continued = None if since is None else Base(Revision.parse(since), base)
        busy = "other backups are being created on this manager; try again later"
        give_back = places.acquire(principal, busy)
        try:
            parts = await backups.create(principal, base=continued)
        except BaseException:
            give_back()
            raise
        return HeldStream(_noted(parts), parts, give_back, "application/octet-stream")

    @router.get("/recovery-keys")
    async def list_recovery_keys(request: Request) -> Response:
        """List the recovery keys, which open backups."""
        principal = await edge.principal(request)
        return edge.answer({"recovery_keys": recovery_keys.list(principal)})

    @router.post("/recovery-keys", status_code=201)
    async def create_recovery_key(request: Request) -> Response:
        """Add a recovery key, which opens all later backups. The offline half stays with the
        caller."""
        context = await edge.context(request)
        draft = await decoded(request, RecoveryKeyDraft)
        return edge.answer(await recovery_keys.create(context, draft.public_key, draft.proof_key))

    @router.delete("/recovery-keys/{key_id}")
    async def remove_recovery_key(request: Request, key_id: str) -> Response:
        """Remove a recovery key. It still opens the backups that were made for it."""
        return edge.answer(await recovery_keys.remove(await edge.context(request), key_id))

    @router.post("/nodes/{name}/admit")
    async def admit_node(
        request: Request, name: str, wait: Annotated[float, Query(ge=0, le=CALL_WAIT_S)] = 0.0
    ) -> Response:
        """After a restore, admit a node of the backup with the certificate that it presents. With
        `wait`, its agent has so many seconds to call."""
        context = await edge.context(request)
        with edge.waiting(context.principal, wait):
            await enrolment.wait_for_call(context.principal, name, wait)
        return edge.answer(await enrolment.admit_node(context, name))

    return router


async def _noted(parts: AsyncGenerator[bytes, None]) -> AsyncGenerator[bytes, None]:
    """Pass the parts on; an error ends the response early, because the status is sent already."""
    try:
        async for part in parts:
            yield part
    except ClusterError as error:
        log.warning("backup.ended", code=error.code, reason=error.message)
        raise
