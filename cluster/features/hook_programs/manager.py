"""Connects the built-in database hooks and their routes to a manager.

The modules that implement them are imported on first use.
"""

from functools import partial
from typing import Final

from strongroom.cluster.api.router import Router
from strongroom.cluster.backup.lost import LostVersions
from strongroom.cluster.hook.database import DatabaseHook
from strongroom.cluster.hook.description import Description
from strongroom.cluster.manager.feature_interfaces import FeatureRoutes, ManagerParts, Routers
from strongroom.cluster.manager.keys.certificate import create_client_context
from strongroom.cluster.protocol.api import lost as api
from strongroom.cluster.protocol.api import stored_hooks


def read_database_hook(description: Description) -> DatabaseHook:
    """Create a built-in database hook. Raises HookFailed if a setting is invalid."""
    from strongroom.cluster.features.hook_programs import mariadb, postgresql, redis
    from strongroom.cluster.features.hook_programs.server import ONE_ROLE, read_server

    server = read_server(description)
    modules = {"postgresql": postgresql, ONE_ROLE: postgresql, "mariadb": mariadb, "redis": redis}
    return DatabaseHook(
        server.secret,
        change=partial(modules[server.type].change, server),
        test=partial(modules[server.type].test, server),
        role_server=postgresql.VersionRoles(server) if server.type == "postgresql" else None,
    )


def _load(parts: ManagerParts) -> Routers:
    from strongroom.cluster.features.hook_programs.lost_credentials import LostCredentials
    from strongroom.cluster.features.hook_programs.storing import HookStoring

    cases, reports = parts.cases, parts.cases.presence.lost
    lost = LostVersions(cases.requests, cases.scheduled, reports)
    credentials = LostCredentials(cases.requests, cases.hooks, reports, lost)
    remote, local = Router(cases.edge), Router(parts.local_edge)
    for router in (remote, local):
        router.read(api.list_lost_credentials)(credentials.list)
        router.write(api.revoke_lost_credential)(credentials.revoke)
    storing = HookStoring(
        cases.requests,
        cases.hooks,
        cases.edge.entropy,
        cases.manager_id,
        lambda: create_client_context(parts.get_certificate().file.contents, cases.edge.store.view),
        reports.collect,
    )
    local.write(stored_hooks.add_hook)(storing.add)
    local.write(stored_hooks.remove_hook)(storing.remove)
    remote.write(stored_hooks.try_new_hook)(storing.try_for_other)
    return Routers(api=[remote], local=[local])


ROUTES: Final = FeatureRoutes(_load, "/v1/(lost-credentials|stored-hooks)")
