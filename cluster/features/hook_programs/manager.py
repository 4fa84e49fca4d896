"""Connects a description to the module for its type of server, which is loaded at first use."""

from functools import partial
from pathlib import Path

from strongroom.cluster.hook.database import DatabaseHook


def read_database_hook(description: Path, fields: dict[str, str]) -> DatabaseHook:
    """Return the hook that a description names. Raises HookFailed, naming the field."""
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
