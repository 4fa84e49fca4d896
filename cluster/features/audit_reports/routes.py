"""`/v1/audit`: reads and verifies the audit and signs checkpoints of it.

The admin socket serves this manager's export files.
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
    """Return the routes of signed checkpoints.

    `statements` raises Locked until the manager has a certificate to sign with.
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
    """Return the routes of the audit."""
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
    """Return an ISO 8601 time as Unix seconds; UTC if it has no zone."""
    if not text:
        return None
    try:
        at = datetime.fromisoformat(text)
    except ValueError:
        raise InvalidRequest("times have the form 2026-01-31T12:00:00Z") from None
    return (at if at.tzinfo is not None else at.replace(tzinfo=UTC)).timestamp()
