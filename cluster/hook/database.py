"""The interface to the built-in hooks that change an account's password in a database.

An operator configures such a hook with a TOML file that has a `type` field. The code that
interprets the file and talks to the database server is in a package under `cluster/features`.
"""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol

from strongroom.cluster.hook.contract import HookCall, HookResult
from strongroom.cluster.protocol.secret_bytes import SecretBytes


class RoleServer(Protocol):
    """A database server on which each version of a secret has its own login role."""

    secret: str
    account: str

    async def list_roles(self, timeout_s: float) -> list[str]:
        """Return the secret's database roles that can still log in.

        Nothing is changed. Raises HookFailed if the query fails.
        """

    async def revoke_role(self, role: str, timeout_s: float) -> int:
        """Revoke a role, and return the number of its open sessions. Raises HookFailed."""

    def find_role(self, value: SecretBytes) -> str:
        """Return the name of the database role for the password `value`, or "" if none."""


@dataclass(frozen=True, slots=True)
class DatabaseHook:
    """A hook that changes a database password, built from a validated TOML configuration file.

    The functions `change` and `test` take a call and a timeout in seconds. They raise HookFailed on
    failure.
    """

    secret: str
    """The name of the secret that this hook rotates. The hook refuses any other secret."""
    change: Callable[[HookCall, float], Awaitable[HookResult]]
    test: Callable[[HookCall, float], Awaitable[HookResult]]
    role_server: RoleServer | None


DatabaseHookReader = Callable[[Path, dict[str, str]], DatabaseHook]
"""A function that builds a database hook from the path and fields of its TOML file.

The function raises HookFailed if a field is invalid.
"""


def describe_stray_role(role: str) -> str:
    """Return a warning about a database role that belongs to no active version of the secret.

    The warning is meant for `HookResult.other_passwords`.
    """
    return f'role {role} belongs to no active version; `ALTER ROLE "{role}" NOLOGIN` disables it'
