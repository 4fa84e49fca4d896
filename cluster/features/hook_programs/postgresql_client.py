"""Runs psql for the PostgreSQL hooks, to execute SQL and to test logins.

Passwords are passed in an in-memory file.

psql shows no SQLSTATE for a refused connection, and the server's messages may be in any language.
So failed logins are classified mostly by libpq's own messages, which are in English because psql
runs without locale variables.
"""

import asyncio
import re
from pathlib import PurePath
from typing import Final

from strongroom.cluster.features.hook_programs.login import (
    CLEARTEXT,
    NOT_A_PASSWORD,
    Login,
    Outcome,
)
from strongroom.cluster.features.hook_programs.passwords import is_password
from strongroom.cluster.features.hook_programs.server import MANUAL, Server, first_line
from strongroom.cluster.hook.contract import CredentialRefused, SqlMissing
from strongroom.cluster.hook.program import run_client
from strongroom.cluster.pki.ca_files import mark_trust_anchors
from strongroom.cluster.protocol.errors import HookFailed

ANY_PASSWORD: Final = Login(
    Outcome.NOT_TRIED, "pg_hba.conf admits the role from this manager without a password"
)
_NO_CONNECTION: Final = 2
"""Exit status of psql if the server was not reached or refused the login."""
_INSUFFICIENT_PRIVILEGE: Final = "42501"
_SOCKET_FILE: Final = re.compile(r"\.s\.PGSQL\.(\d+)")
_REASONS: Final = {
    "42704": "there is no role {account}",
    "25006": "the server is read-only; address must name the primary",
}
_SETTING_REFUSED: Final = re.compile(r"ERROR: +SR001: ([\w.]+)")
_NOT_REACHED: Final = re.compile(
    "Is the server running|timeout expired|server closed the connection|could not translate host"
    "|could not (receive|send)|SSL SYSCALL|the database system is|too many clients"
    "|connection slots are reserved"
)
_WRONG_PASSWORD: Final = re.compile(
    "password retrieved from file|(password|SASL) authentication failed"
)
_AFTER_AUTHENTICATION: Final = re.compile(
    'permission denied for database|too many connections for|database ".*" does not exist'
    "|is not currently accepting connections"
)


class UserRefused(HookFailed):
    """The hook's own user does not exist, or has another password."""


class RightMissing(CredentialRefused):
    """The hook's own user may not run a statement."""


async def execute(server: Server, script: str, timeout_s: float) -> list[list[str]]:
    """Run an SQL script as the hook's own database user, and return the result rows.

    The script must start each row with `@`. Other output, such as notices, is skipped. Raises
    HookFailed.
    """
    password = None if server.password is None else server.password.reveal()
    settings = {"user": server.user, "dbname": "postgres"}
    script = "\\set VERBOSITY verbose\nSET search_path = pg_catalog;\n" + script
    status, output = await _run(server, settings, password, script, timeout_s)
    if status == 0:
        return [line.split("\t") for line in output.splitlines() if line.startswith("@")]
    if status == _NO_CONNECTION:
        is_unknown = _WRONG_PASSWORD.search(output) or f'"{server.user}" does not exist' in output
        failure = UserRefused if is_unknown else HookFailed
        raise failure(f"PostgreSQL refused the connection: {first_line(output)}")
    if setting := _SETTING_REFUSED.search(output):
        raise SqlMissing(
            f"user {server.user} cannot copy the setting {setting[1]} of role {server.account} to "
            "a version's role, which a setting of the database would not need",
            [f'GRANT SET ON PARAMETER {setting[1]} TO "{server.user}"'],
        )
    found = re.search(r"(?:ERROR|FATAL): +([0-9A-Z]{5})", output)
    code = found[1] if found else "unknown"
    if code == _INSUFFICIENT_PRIVILEGE:
        raise RightMissing(f"user {server.user} lacks a right, see {MANUAL}")
    reason = _REASONS.get(code, f"SQLSTATE {code}").format(account=server.account)
    raise HookFailed(f"PostgreSQL refused the change: {reason}")


async def probe(server: Server, database: str, role: str, timeout_s: float) -> Login:
    """Find out whether `role` needs a password, by trying to connect without one.

    The outcome WRONG_PASSWORD means that the server asked for a password. The result `ANY_PASSWORD`
    means that the server needs none. Any other result describes a refusal for another reason.
    """
    status, output = await _run(server, {"user": role, "dbname": database}, None, "", timeout_s)
    if status == 0:
        return ANY_PASSWORD
    if "no password supplied" in output:
        return Login(Outcome.WRONG_PASSWORD)
    refusal = _classify(server, role, output)
    # Refused after the authentication, which was passed without a password.
    if refusal.has_valid_password or re.search("does not exist|not permitted to log in", output):
        return ANY_PASSWORD
    return refusal


async def log_in(
    server: Server, database: str, role: str, password: str, timeout_s: float
) -> Login:
    """Try to log in as `role` with `password`. Raises HookFailed if the server is unreachable."""
    if not is_password(password):
        return NOT_A_PASSWORD
    request = await probe(server, database, role, timeout_s)
    if request.outcome is not Outcome.WRONG_PASSWORD:
        return request
    settings = {"user": role, "dbname": database}
    if not server.may_send_password:
        # With this setting libpq sends neither the password nor its MD5 hash, and its message
        # shows whether the server offers SCRAM. `require_auth` would need libpq 16.
        only_scram = {**settings, "channel_binding": "require"}
        _status, output = await _run(server, only_scram, None, "", timeout_s)
        if not re.search("SSL not in use|no password supplied", output):
            return CLEARTEXT
    status, output = await _run(server, settings, password.encode(), "", timeout_s)
    return Login(Outcome.ACCEPTED) if status == 0 else _classify(server, role, output)


def find_address(server: Server) -> tuple[str, str]:
    """Return libpq's `host` and `port`. It names a socket by its directory and its number."""
    if server.is_socket and (file := _SOCKET_FILE.fullmatch(PurePath(server.host).name)):
        return str(PurePath(server.host).parent), file[1]
    return server.host, str(server.port)


def _classify(server: Server, role: str, output: str) -> Login:
    # The name of a version's role is part of its value.
    shown = role if role == server.account else f"{server.account}_..."
    reason = first_line(output.replace(role, shown).partition(" failed: ")[2] or output)
    if _NOT_REACHED.search(output):
        raise HookFailed(f"PostgreSQL was not reached: {reason}")
    if _AFTER_AUTHENTICATION.search(output):
        return Login(Outcome.NO_SESSION, reason)
    return Login(
        Outcome.WRONG_PASSWORD if _WRONG_PASSWORD.search(output) else Outcome.REFUSED, reason
    )


async def _run(
    server: Server, login: dict[str, str], password: bytes | None, script: str, timeout_s: float
) -> tuple[int, str]:
    host, port = find_address(server)
    settings = {"host": host, "port": port, **login, "passfile": "{login}"}
    content = b""
    if password is not None:
        content = b"*:*:*:*:" + password.replace(b"\\", b"\\\\").replace(b":", b"\\:") + b"\n"
    elif login["user"] == server.user and script:
        del settings["passfile"]  # the hook's own login may be in the user's ~/.pgpass
    files = {"login": content}
    if server.authorities is not None:
        files["ca"] = await asyncio.to_thread(mark_trust_anchors, server.authorities)
        settings |= {"sslmode": "verify-full", "sslrootcert": "{ca}"}
    if server.client_certificate is not None:
        chain, key = server.client_certificate
        files |= {"chain": chain, "key": key.reveal()}
        settings |= {"sslcert": "{chain}", "sslkey": "{key}"}
    connection = " ".join(f"{name}={_quote(value)}" for name, value in settings.items())
    arguments = ["-X", "-q", "-w", "-A", "-t", "-F", "\t", "-v", "ON_ERROR_STOP=1", connection]
    return await run_client("psql", arguments, script.encode(), timeout_s, files)


def _quote(value: str) -> str:
    return "'" + value.replace("\\", "\\\\").replace("'", "\\'") + "'"
