"""The settings and helper functions that the built-in database hooks share.

A hook is configured by a file, called its *description*. That file names the database server, the
user as which the hook logs in, and the account whose password the hook changes.

Each type of database has its own module. The statements that change a password contain only its
hash, so the password cannot appear in the server's logs.
Reference: docs/how-to/hooks.md#rotate-a-database-password.
"""

import ipaddress
import re
import ssl
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from strongroom.cluster.hook.description import Description
from strongroom.cluster.hook.endpoint import load_client_certificate
from strongroom.cluster.protocol.errors import HookFailed
from strongroom.cluster.protocol.printable import quote_as_text
from strongroom.cluster.protocol.secret_bytes import SecretBytes

ONE_ROLE: Final = "postgresql-one-role"
PORTS: Final = {"postgresql": 5432, ONE_ROLE: 5432, "mariadb": 3306, "redis": 6379}
"""The default server port for each type of built-in database hook."""
_NEEDED: Final = frozenset({"type", "address", "user", "account", "secret"})
_OPTIONAL: Final = frozenset(
    {"password_file", "ca_file", "certificate_file", "key_file", "cleartext_check"}
)
_OPTIONAL_BY_TYPE: Final = {
    "postgresql": {"database"},
    ONE_ROLE: {"database"},
    "redis": {"config_rewrite", "replica"},
}
_PERMISSIONS: Final = ("cleartext_check", "config_rewrite", "replica")
"""The settings with which an operator permits a hook to do something risky.

For example, `cleartext_check` permits a test login that sends the password without TLS. Each
setting is "allow" or "refuse" (the default).
"""
MANUAL: Final = "docs/how-to/hooks.md#rotate-a-database-password"
NO_MYSQL: Final = "MySQL has no built-in hook; see docs/how-to/hooks.md#write-a-hook"
GENERATED: Final = re.compile(r"[\w-]{24,}", re.ASCII)
"""Matches values that look as if `--generate password` created them."""
_NAME: Final = re.compile(r"[\w.%:/-]{1,63}(@[\w.%:/-]{1,255})?", re.ASCII)
"""Matches the account and user names that need no quoting in SQL or connection strings."""
_LAST_PORT: Final = 65_535
_LINE: Final = 200


@dataclass(frozen=True, slots=True)
class Server:
    """The settings of a built-in database hook.

    The hook logs in to the server as `user`, and changes the password of `account`.
    """

    type: str
    host: str
    """The database server's host name or address, or the absolute path of its Unix socket."""
    port: int
    user: str
    password: SecretBytes | None
    authorities: str | None
    """The CA certificates from `ca_file` as PEM, or None to connect without TLS."""
    account: str
    secret: str
    """The name of the only secret that this hook may rotate."""
    client_certificate: tuple[bytes, SecretBytes] | None = None
    """The hook's TLS client certificate and private key, as PEM."""
    database: str = ""
    """The PostgreSQL database for test logins, or "" to let the hook choose."""
    allowed: frozenset[str] = frozenset()
    """The names of the hook's settings, such as `replica`, that are set to "allow"."""

    @property
    def is_local(self) -> bool:
        """Whether the database server is reached by loopback or a Unix socket."""
        return _is_local(self.host)

    @property
    def may_send_password(self) -> bool:
        """Whether a test login may send the unhashed password to the database server."""
        return self.is_local or self.authorities is not None or "cleartext_check" in self.allowed

    @property
    def is_socket(self) -> bool:
        """Whether the server is reached by a Unix socket."""
        return self.host.startswith("/")


def read_server(description: Description) -> Server:
    """Validate a database hook's settings. Raises HookFailed if one is invalid."""
    fields = description.fields
    if fields["type"] not in PORTS:
        hint = f"; {NO_MYSQL}" if fields["type"].lower() == "mysql" else ""
        raise HookFailed(f"type of {description.name} takes {', '.join(PORTS)}{hint}")
    description.check_fields(_NEEDED, _OPTIONAL.union(_OPTIONAL_BY_TYPE.get(fields["type"], ())))
    for field in ("user", "account"):
        if not _NAME.fullmatch(fields[field]):
            raise HookFailed(f"{field} of {description.name} takes letters, digits and . _ % : / -")
    for field in _PERMISSIONS:
        if fields.get(field, "refuse") not in {"allow", "refuse"}:
            raise HookFailed(f'{field} of {description.name} takes "allow" or "refuse"')
    # The other types depend on the server's state, and check this when they connect.
    if (
        fields["type"] == ONE_ROLE
        and fields["user"] == fields["account"]
        and "password_file" in fields
    ):
        raise HookFailed(explain_own_account(fields["account"]))
    host, port = _address(fields["address"], PORTS[fields["type"]])
    return Server(
        fields["type"],
        host,
        port,
        fields["user"],
        SecretBytes(description.read_password().encode()) if "password_file" in fields else None,
        _read_authorities(description, host),
        fields["account"],
        fields["secret"],
        _read_client_certificate(description),
        fields.get("database", ""),
        frozenset(field for field in _PERMISSIONS if fields.get(field) == "allow"),
    )


def explain_own_account(account: str) -> str:
    """Return the error message for a hook that would change its own login password."""
    return (
        f"the hook logs in as {account}, whose password it changes, and would lock itself out; "
        f"create a user for the hook, see {MANUAL}"
    )


def first_line(output: str) -> str:
    """Return the first line of a database client's output, to explain a failed connection.

    Do not use this after an SQL statement was sent, because the output could quote the statement.
    """
    line = next((line for line in output.splitlines() if line.strip()), "no reason given")
    return quote_as_text("".join(part for part in line if part.isprintable())[:_LINE])


def identify_account(fields: Mapping[str, str]) -> tuple[str, str, int, str]:
    """Return the same result for descriptions of one account, however they spell its address.

    Different names of a remote host cannot be recognised.
    """
    host, port = _address(fields["address"], PORTS[fields["type"]])
    host = host if host.startswith("/") else host.lower()
    host = "localhost" if host in {"127.0.0.1", "::1"} else host
    return fields["type"], host, port, fields["account"]


def _address(text: str, port: int) -> tuple[str, int]:
    if text.startswith("/"):
        return text, port
    host, colon, number = text.rpartition(":")
    if not colon or (":" in host and not host.endswith("]")):  # no port; IPv6 without brackets
        host, number = text, str(port)
    if not re.fullmatch(r"\[?[\w.:-]+\]?", host, re.ASCII) or not re.fullmatch(r"\d{1,5}", number):
        raise HookFailed("address of the hook reads HOST, HOST:PORT or the path of a socket")
    if int(number) > _LAST_PORT:
        raise HookFailed(f"address of the hook has a port above {_LAST_PORT}")
    return host.strip("[]"), int(number)


def _read_authorities(description: Description, host: str) -> str | None:
    """Read the CA certificates that the hook's `ca_file` setting names, and return them as PEM.

    Returns None if the hook should connect without TLS. That is the default only for a local
    `host`. For a remote host, a missing `ca_file` raises HookFailed, and `ca_file = ""` turns TLS
    off.
    """
    if description.fields.get("ca_file"):
        return description.read_authorities()
    if "ca_file" not in description.fields and not _is_local(host):
        raise HookFailed(
            f"{description.name} lacks ca_file, the authority of the server's certificate; "
            '"" connects without TLS'
        )
    return None


def _read_client_certificate(description: Description) -> tuple[bytes, SecretBytes] | None:
    fields = description.fields
    if "certificate_file" not in fields and "key_file" not in fields:
        return None
    if not all(fields.get(field) for field in ("certificate_file", "key_file", "ca_file")):
        raise HookFailed(
            f"a client certificate in {description.name} needs certificate_file, key_file and "
            "ca_file"
        )
    load_client_certificate(ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), description)
    chain, key = description.read_client_certificate()
    return chain, SecretBytes(key)


def _is_local(host: str) -> bool:
    try:
        return host.startswith("/") or host == "localhost" or ipaddress.ip_address(host).is_loopback
    except ValueError:
        return False
