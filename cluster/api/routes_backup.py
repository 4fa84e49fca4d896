"""Recovery keys, and what operators decide after a restore."""

from typing import Annotated, Final

import msgspec
from fastapi import Query, Request
from starlette.responses import Response

from strongroom.cluster.api.application import Router
from strongroom.cluster.api.edge import Edge, decoded
from strongroom.cluster.backup.creating import RecoveryKeys
from strongroom.cluster.control.operations.enrolment import Enrolment

CALL_WAIT_S: Final = 20.0


class RecoveryKeyDraft(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The cluster's half of a recovery key; bytes in base64."""

    public_key: bytes
    proof_key: bytes

    def __repr__(self) -> str:
        return "RecoveryKeyDraft(<redacted>)"


def routes(
    edge: Edge,
    recovery_keys: RecoveryKeys,
    enrolment: Enrolment,
) -> Router:
    """Return the routes of backups."""
    router = Router(prefix="/v1", tags=["backup"])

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
