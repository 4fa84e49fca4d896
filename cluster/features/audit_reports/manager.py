"""Attaches the routes for the audit log and its export files to a manager."""

from collections.abc import AsyncIterator, Callable
from typing import TYPE_CHECKING, Final

from fastapi import Request

from strongroom.cluster.api.router import Lines, Router
from strongroom.cluster.manager.feature_interfaces import FeatureRoutes, ManagerParts, Routers
from strongroom.cluster.protocol.api import audit as api

if TYPE_CHECKING:
    from strongroom.cluster.features.audit_reports.operations import AuditArchives


def _load(parts: ManagerParts) -> Routers:
    from strongroom.cluster.features.audit_reports.operations import AuditQuery, AuditStatements
    from strongroom.cluster.features.audit_reports.routes import checkpoint_routes, routes

    cases, requests = parts.cases, parts.cases.requests
    audit = AuditQuery(requests)

    def create_statements() -> AuditStatements:
        sign = parts.get_certificate().sign
        return AuditStatements(audit, requests.store, requests.clock, cases.manager_id, sign)

    return Routers(
        api=[routes(cases.edge, audit), checkpoint_routes(cases.edge, create_statements)],
        local=[routes(parts.local_edge, audit)],
    )


ROUTES: Final = FeatureRoutes(_load, "/v1/audit(/?$|/verification|/checkpoint)")


def create_admin_routes(get_parts: Callable[[], ManagerParts]) -> Router:
    """Return the routes for this manager's audit export files."""
    return archive_routes(lambda: create_archives(get_parts()))


def create_archives(parts: ManagerParts) -> AuditArchives:
    """Return the reader of this manager's audit export files."""
    from strongroom.cluster.features.audit_reports.operations import AuditArchives

    return AuditArchives(parts.cases.requests, parts.audit_exports, parts.cases.manager_id)


def archive_routes(archives: Callable[[], AuditArchives]) -> Router:
    """Return the routes that verify and read audit export files (*archives*).

    Each request calls `archives` to get the object that reads the files. That call raises an error
    while the manager is locked.
    """
    router = Router()

    @router.public(api.verify_archives)
    async def verify_archives(_request: Request) -> api.ArchiveList:
        return await archives().verify()

    @router.stream(api.read_archive)
    async def read_archive(
        _request: Request, name: str
    ) -> Lines[api.AuditLogEntry | api.ArchiveEnd]:
        return Lines(_with_end(archives().entries(name)))

    return router


async def _with_end(
    entries: AsyncIterator[api.AuditLogEntry],
) -> AsyncIterator[api.AuditLogEntry | api.ArchiveEnd]:
    async for entry in entries:
        yield entry
    yield {"done": True}
