"""What a manager knows of a hook that changes an account's password at a database server.

Such a hook is a description with a `type`. A feature reads it, and speaks to the server.
"""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol

from strongroom.cluster.hook.contract import HookCall, HookResult
from strongroom.cluster.protocol.secret_bytes import SecretBytes


class RoleServer(Protocol):
    """A server at which each version of a secret has a role of its own in one account."""

    secret: str
    account: str

    async def list_roles(self, timeout_s: float) -> list[str]:
        """Return the roles of versions that can log in; changes nothing. Raises HookFailed."""

    async def revoke_role(self, role: str, timeout_s: float) -> int:
        """Revoke one of `list_roles`, and return its open sessions. Raises HookFailed."""

    def find_role(self, value: SecretBytes) -> str:
        """Return the name of a value's role, or "" if it names none."""


@dataclass(frozen=True, slots=True)
class DatabaseHook:
    """A usable description. `change` and `test` take a timeout in seconds, and raise HookFailed."""

    secret: str
    """The only secret that this hook is for."""
    change: Callable[[HookCall, float], Awaitable[HookResult]]
    test: Callable[[HookCall, float], Awaitable[HookResult]]
    role_server: RoleServer | None


DatabaseHookReader = Callable[[Path, dict[str, str]], DatabaseHook]
"""Takes a description and its fields. Raises HookFailed, naming the field."""


def describe_stray_role(role: str) -> str:
    """Return the entry of `other_passwords` for a role that belongs to no active version."""
    return f'role {role} belongs to no active version; `ALTER ROLE "{role}" NOLOGIN` disables it'
