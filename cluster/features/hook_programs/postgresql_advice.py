"""Tells an operator what a PostgreSQL hook needs: the missing SQL, and the clients' template.

Whether the hook has its rights is decided by trying its statements, because hosted servers have
rules of their own. The catalogue is read only after a refusal, to name the statements that end it.
"""

from urllib.parse import quote, urlencode

from strongroom.cluster.features.hook_programs import postgresql_client
from strongroom.cluster.features.hook_programs import postgresql_statements as sql
from strongroom.cluster.features.hook_programs.server import ONE_ROLE, Server
from strongroom.cluster.hook.contract import SqlMissing


async def explain_missing_rights(server: Server, timeout_s: float) -> SqlMissing | None:
    """Return the rights that the hook's user lacks, or None if the catalogue shows none."""
    script = sql.LACKING.format(account=server.account, creates_roles=server.type != ONE_ROLE)
    rows = await postgresql_client.execute(server, script, timeout_s)
    attributes = next((row[1] for row in rows if row[0] == "@attribute"), "")
    roles = [row[1] for row in rows if row[0] == "@admin" and sql.ROLE_NAME.fullmatch(row[1])]
    if attributes == "SUPERUSER":
        roles = []
    elif server.type == ONE_ROLE:
        roles = [role for role in roles if role == server.account]
    has_versions = any(role != server.account for role in roles)
    lacking = [
        attributes,
        f"ADMIN OPTION on role {server.account}" if server.account in roles else "",
        "ADMIN OPTION on the roles of versions, to revoke them" if has_versions else "",
    ]
    statements = [f'ALTER ROLE "{server.user}" {attributes}'] if attributes else []
    statements += [_format_grant(server, role) for role in roles]
    if not statements:
        return None
    cause = f"user {server.user} lacks a right: {', and '.join(filter(None, lacking))}"
    return SqlMissing(cause, statements, is_private=has_versions)


def explain_missing_user(server: Server, refusal: str) -> SqlMissing:
    """Return what creates the hook's user, after the server has refused its login."""
    statements = [
        f'CREATE ROLE "{server.user}" LOGIN CREATEROLE',
        _format_grant(server, server.account),
    ]
    if server.password is not None:
        # This command of psql asks for the password, and sends only its hash.
        statements.append(f'\\password "{server.user}"')
    advice = "if the role exists, repeat `hook add` with its password, and otherwise create it"
    return SqlMissing(f"{refusal}; {advice}", statements)


def explain_missing_account(server: Server) -> SqlMissing:
    """Return what creates the role whose password the hook changes."""
    login = " LOGIN" if server.type == ONE_ROLE else ""
    return SqlMissing(
        f"there is no role {server.account}, which the hook's description names as account",
        [f'CREATE ROLE "{server.account}"{login}', _format_grant(server, server.account)],
    )


def build_template(server: Server, database: str) -> str:
    """Return the template of a URL with which a service logs in to `database`."""
    secret = f'secret "{server.secret}"'
    user = f'{{{{ {secret} | postgresql-user "{server.account}" | url }}}}'
    password = f"{{{{ {secret} | postgresql-password | url }}}}"
    if server.type == ONE_ROLE:
        user, password = quote(server.account, safe=""), f"{{{{ {secret} | url }}}}"
    host, port = postgresql_client.find_address(server)
    path = quote(database, safe="")
    if server.is_socket:
        query = urlencode({"host": host, "port": port}, safe="/", quote_via=quote)
        return f"postgres://{user}:{password}@/{path}?{query}"
    return f"postgres://{user}:{password}@{f'[{host}]' if ':' in host else host}:{port}/{path}"


def _format_grant(server: Server, role: str) -> str:
    return f'GRANT "{role}" TO "{server.user}" WITH ADMIN OPTION'
