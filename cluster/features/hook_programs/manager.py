"""Connects the built-in database hooks and the `/v1/lost-credentials` routes to a manager.

The modules that implement them are imported on first use.
"""

from functools import partial
from pathlib import Path
from typing import Final

from strongroom.cluster.api.router import Router
from strongroom.cluster.backup.lost import LostVersions
from strongroom.cluster.hook.database import DatabaseHook
from strongroom.cluster.manager.feature_interfaces import FeatureRoutes, ManagerParts, Routers
from strongroom.cluster.protocol.api import lost as api


def read_database_hook(description: Path, fields: dict[str, str]) -> DatabaseHook:
    """Create a built-in database hook from its configuration file.

    `description` is the file's path, and `fields` is its parsed content. Raises HookFailed if a
    setting is invalid.
    """
    from strongroom.cluster.features.hook_programs import mariadb, postgresql, redis
    from strongroom.cluster.features.hook_programs.server import ONE_ROLE, read_server

    server = read_server(description, fields)
    modules = {"postgresql": postgresql, ONE_ROLE: postgresql, "mariadb": mariadb, "redis": redis}
    return DatabaseHook(
        server.secret,
        change=partial(modules[server.type].change, server),
        test=partial(modules[server.type].test, server),
        role_server=postgresql.VersionRoles(server) if server.type == "postgresql" else None,
    )


def _load(parts: ManagerParts) -> Routers:
    from strongroom.cluster.features.hook_programs.lost_credentials import LostCredentials

    cases, reports = parts.cases, parts.cases.presence.lost
    lost = LostVersions(cases.requests, cases.scheduled, reports)
    credentials = LostCredentials(cases.requests, cases.hooks, reports, lost)
    remote, local = Router(cases.edge), Router(parts.local_edge)
    for router in (remote, local):
        router.read(api.list_lost_credentials)(credentials.list)
        router.write(api.revoke_lost_credential)(credentials.revoke)
    return Routers(api=[remote], local=[local])


ROUTES: Final = FeatureRoutes(_load, "/v1/lost-credentials")
