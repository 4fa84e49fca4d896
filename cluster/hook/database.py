"""The interface to the built-in hooks that change an account's password in a database.

An operator configures such a hook with a TOML file that has a `type` field. The code that
interprets the file and talks to the database server is in a package under `cluster/features`.
"""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Protocol

from strongroom.cluster.hook.contract import HookCall, HookResult
from strongroom.cluster.hook.description import Description
from strongroom.cluster.protocol.secret_bytes import SecretBytes


class RoleServer(Protocol):
    """A database server that has a separate user account for each version of a secret.

    PostgreSQL calls such an account a role.
    """

    secret: str
    account: str

    async def list_roles(self, timeout_s: float) -> list[str]:
        """Return the secret's database roles that can still log in.

        Nothing is changed. Raises HookFailed if the query fails.
        """

    async def revoke_role(self, role: str, timeout_s: float) -> int:
        """Stop the database account `role` from logging in.

        Returns the number of sessions that the account still has open. Raises HookFailed on
        failure.
        """

    def find_role(self, value: SecretBytes) -> str:
        """Return the name of the database account (role) for the password in `value`.

        Each generated password determines its account's name, so the server is not asked. Returns
        "" if `value` does not look like a generated password.
        """


@dataclass(frozen=True, slots=True)
class DatabaseHook:
    """A built-in hook that changes a database password, as configured by a TOML file.

    The function `change` performs one step of a rotation. The function `test` only checks the
    setup. Both take a timeout in seconds, and raise HookFailed on failure.

    Some hooks create a database account for each version of the secret. `role_server` manages those
    accounts, and is None for other hooks.
    """

    secret: str
    """The name of the secret that this hook rotates. The hook refuses any other secret."""
    change: Callable[[HookCall, float], Awaitable[HookResult]]
    test: Callable[[HookCall, float], Awaitable[HookResult]]
    role_server: RoleServer | None


DatabaseHookReader = Callable[[Description], DatabaseHook]
"""A function that builds a database hook from its description.

The function raises HookFailed if a field is invalid.
"""


def describe_stray_role(role: str) -> str:
    """Return a warning that no active version of the secret uses the database account `role`.

    The warning includes the SQL that disables the account.
    """
    return f'role {role} belongs to no active version; `ALTER ROLE "{role}" NOLOGIN` disables it'
