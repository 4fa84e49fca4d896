"""The interface to hooks that change an account's password at a database server.

Such a hook is a description with a `type`. A feature reads it, and speaks to the server.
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
        """Return the roles of versions that can log in; changes nothing. Raises HookFailed."""

    async def revoke_role(self, role: str, timeout_s: float) -> int:
        """Revoke a role, and return the number of its open sessions. Raises HookFailed."""

    def find_role(self, value: SecretBytes) -> str:
        """Return the name of the role that a secret's value logs in as, or "" if there is none."""


@dataclass(frozen=True, slots=True)
class DatabaseHook:
    """A hook for a database server, built from a valid description.

    `change` and `test` take a timeout in seconds, and raise HookFailed.
    """

    secret: str
    """The only secret that this hook is for."""
    change: Callable[[HookCall, float], Awaitable[HookResult]]
    test: Callable[[HookCall, float], Awaitable[HookResult]]
    role_server: RoleServer | None


DatabaseHookReader = Callable[[Path, dict[str, str]], DatabaseHook]
"""Builds a hook from a description's path and fields. Raises HookFailed for a wrong field."""


def describe_stray_role(role: str) -> str:
    """Return the entry of `other_passwords` for a role that belongs to no active version."""
    return f'role {role} belongs to no active version; `ALTER ROLE "{role}" NOLOGIN` disables it'
