"""The `/v1/audit` routes, which read and verify the audit log, and sign checkpoints.

Audit export files are served only on the admin socket, by other routes.
"""

from collections.abc import Callable
from datetime import UTC, datetime
from typing import Literal

import msgspec

from strongroom.cluster.api.edge import Edge
from strongroom.cluster.api.router import Router
from strongroom.cluster.control.policy import Principal
from strongroom.cluster.features.audit_reports import operations
from strongroom.cluster.protocol.api import audit as api
from strongroom.cluster.protocol.errors import InvalidRequest


def checkpoint_routes(edge: Edge, statements: Callable[[], operations.AuditStatements]) -> Router:
    """Return the routes that create and verify signed audit checkpoints.

    Each request calls `statements` to get the object that does this work. That call raises Locked
    until the manager has a certificate to sign with.
    """
    router = Router(edge)

    @router.read(api.sign_checkpoint)
    async def sign_checkpoint(principal: Principal) -> api.SignedCheckpoint:
        return msgspec.json.decode(await statements().make(principal), type=api.SignedCheckpoint)

    @router.read(api.verify_against_checkpoint)
    async def verify_against_checkpoint(principal: Principal, *, body: bytes) -> api.AuditVerdict:
        return await statements().compare(principal, body)

    return router


def routes(edge: Edge, audit: operations.AuditQuery) -> Router:
    """Return the routes that read and verify the audit log."""
    router = Router(edge)

    @router.read(api.read_audit)
    async def read_audit(
        principal: Principal,
        *,
        order: Literal["oldest", "newest"] = "oldest",
        cursor: int | None = None,
        limit: int = api.MAX_ENTRIES,
        since: str = "",
        until: str = "",
        caller: str = "",
        action: str = "",
        resource: str = "",
        request_id: str = "",
        refused: bool = False,
    ) -> api.AuditPage:
        wanted = operations.AuditFilter(
            _parse_time(since), _parse_time(until), caller, action, resource, request_id, refused
        )
        return await audit.read(
            principal, wanted, newest=order == "newest", cursor=cursor, limit=limit
        )

    router.read(api.verify_audit)(audit.verify)
    return router


def _parse_time(text: str) -> float | None:
    """Convert an ISO 8601 time to Unix seconds. A time without a zone is taken as UTC."""
    if not text:
        return None
    try:
        at = datetime.fromisoformat(text)
    except ValueError:
        raise InvalidRequest("times have the form 2026-01-31T12:00:00Z") from None
    return (at if at.tzinfo is not None else at.replace(tzinfo=UTC)).timestamp()
