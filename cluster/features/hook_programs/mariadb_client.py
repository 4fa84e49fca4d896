"""Runs the `mariadb` client program for the MariaDB hook.

The client logs in either as the hook's own database user, or as the account being rotated.
Passwords are passed in an in-memory file.
"""

import asyncio
import re
from typing import Final

from strongroom.cluster.features.hook_programs.login import NOT_A_PASSWORD, Login, Outcome
from strongroom.cluster.features.hook_programs.passwords import is_password
from strongroom.cluster.features.hook_programs.server import NO_MYSQL, Server, first_line
from strongroom.cluster.hook.contract import CredentialRefused
from strongroom.cluster.hook.program import run_client
from strongroom.cluster.pki.ca_files import mark_trust_anchors
from strongroom.cluster.protocol.errors import HookFailed

_ERROR: Final = re.compile(r"^ERROR (\d+) \(\w+\)( at line)?", re.MULTILINE)
_REASONS: Final = {
    1396: "there is no account {account}",
    1227: "user {user} needs the right CREATE USER",
    1290: "the server is read-only; address must name the primary",
}
_UNKNOWN_VARIABLE: Final = 1193
_NO_SELECT: Final = frozenset({1044, 1142, 1143})
_AFTER_AUTHENTICATION: Final = {
    1203: "the account has too many connections",
    1226: "the account has reached a resource limit",
    1820: "the password has expired",
    1862: "the password has expired",
    4151: "the account is locked",
}
_DENIED: Final = frozenset({1045, 1130, 1251, 1275, 1524, 1698, 2059, 4150})


class NotMariaDb(CredentialRefused):
    """The server is MySQL or a MariaDB before 10.4, which the hook does not support.

    Such a server is recognised by a missing system variable, before anything is changed.
    """


async def execute(server: Server, script: str, timeout_s: float) -> list[list[str]] | None:
    """Run an SQL script as the hook's own database user, and return the result rows.

    Returns None if that user lacks the SELECT privilege for the query. Raises HookFailed for other
    errors.
    """
    password = None if server.password is None else server.password.reveal()
    status, output = await _run(server, [f"--user={server.user}"], password, script, timeout_s)
    if status == 0:
        return rows_of(output)
    found = _ERROR.search(output)
    if found is None or not found[2]:
        raise HookFailed(f"MariaDB refused the connection: {first_line(output)}")
    if int(found[1]) in _NO_SELECT and script.startswith("SELECT"):
        return None
    if int(found[1]) == _UNKNOWN_VARIABLE:
        raise NotMariaDb(f"the server is MySQL, or a MariaDB before 10.4; {NO_MYSQL}")
    reason = _REASONS.get(int(found[1]), f"error {found[1]}")
    reason = reason.format(account=server.account, user=server.user)
    raise HookFailed(f"MariaDB refused the change: {reason}")


async def log_in(server: Server, password: str, script: str, timeout_s: float) -> Login:
    """Try to log in as `server.account` with `password`, and run the SQL `script`.

    Raises HookFailed if the server is unreachable.
    """
    if password and not is_password(password):
        return NOT_A_PASSWORD
    options = [f"--user={server.account.partition('@')[0]}"]
    if not server.may_send_password:
        # The plugins that send the password itself are files there; the built-in one sends a proof.
        options.append("--plugin-dir=/dev/null")
    status, output = await _run(server, options, password.encode(), script, timeout_s)
    if status == 0:
        return Login(Outcome.ACCEPTED, output=output)
    found = _ERROR.search(output)
    code = int(found[1]) if found else 0
    if code in _AFTER_AUTHENTICATION:
        return Login(Outcome.NO_SESSION, _AFTER_AUTHENTICATION[code])
    if found is not None and found[2]:
        return Login(Outcome.NO_SESSION, f"error {code}")
    if code in _DENIED:
        return Login(Outcome.REFUSED, first_line(output))
    raise HookFailed(f"MariaDB was not reached: {first_line(output)}")


def rows_of(output: str) -> list[list[str]]:
    """Parse the result rows in the output of the `mariadb` client.

    The hook's queries start each row with `@`. Other lines, such as warnings, are skipped.
    """
    return [line.split("\t") for line in output.splitlines() if line.startswith("@")]


async def _run(
    server: Server, options: list[str], password: bytes | None, script: str, timeout_s: float
) -> tuple[int, str]:
    login = b"[client]\n"
    if password is not None:
        login += b'password="' + password.replace(b"\\", b"\\\\").replace(b'"', b'\\"') + b'"\n'
    place = [f"--host={server.host}", f"--port={server.port}", "--protocol=tcp"]
    if server.is_socket:
        place = [f"--socket={server.host}"]
    tls = ["--skip-ssl"]
    files = {"login": login}
    if server.authorities is not None:
        files["ca"] = await asyncio.to_thread(mark_trust_anchors, server.authorities)
        tls = ["--ssl-ca={ca}", "--ssl-verify-server-cert"]
    if server.client_certificate is not None:
        chain, key = server.client_certificate
        files |= {"chain": chain, "key": key.reveal()}
        tls += ["--ssl-cert={chain}", "--ssl-key={key}"]
    arguments = ["--defaults-file={login}", "--batch", "--raw", "--skip-column-names"]
    arguments += [*options, *place, *tls]
    return await run_client("mariadb", arguments, script.encode(), timeout_s, files)
