"""Looks a hook up by its name, and calls it.

A hook is a program, an HTTPS endpoint or a built-in hook for a database. Built-in hooks are stored
in the cluster, and the other two are in each manager's hook directory. A database's description
may be in that directory too; a stored hook of the same name overrides it.
"""

import asyncio
from collections.abc import Awaitable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, Protocol

from strongroom.cluster.hook import directory
from strongroom.cluster.hook.contract import (
    OWN_HOOKS,
    Credential,
    HookAction,
    HookCall,
    HookResult,
)
from strongroom.cluster.hook.database import DatabaseHook, DatabaseHookReader, RoleServer
from strongroom.cluster.hook.description import Description
from strongroom.cluster.hook.endpoint import Endpoint, post, read_endpoint
from strongroom.cluster.hook.program import run_program
from strongroom.cluster.protocol.errors import HookFailed
from strongroom.cluster.protocol.ids import VersionNumber
from strongroom.cluster.protocol.secret_bytes import SecretBytes

_PROGRAM: Final = "program"


class StoredDescriptions(Protocol):
    """The descriptions of stored hooks, by the hook's name."""

    def __iter__(self) -> Iterator[str]:
        """Yield the names."""

    def get(self, name: str, /) -> Description | None:
        """Return a hook's description, if it is stored. Raises HookFailed if it is damaged."""


@dataclass(slots=True)
class Hooks:
    """The hooks that one manager can call."""

    path: Path | None = None
    """The hook directory, if the manager has one."""
    timeout_s: float = 30.0
    """The timeout for each call to a hook."""
    read_database_hook: DatabaseHookReader | None = None
    """The function that builds a database hook from its description, or None if unsupported."""
    stored: StoredDescriptions = field(default_factory=dict[str, Description])

    def check(self, name: str, secret: str = "") -> None:
        """Raise HookFailed unless the hook called `name` is installed correctly.

        A database hook is configured for one secret only. If `secret` is given, it must be that
        secret's name.
        """
        hook = self._load(name)
        if secret and isinstance(hook, DatabaseHook):
            _check_secret(name, hook, secret)

    def find_kind(self, name: str) -> str:
        """Return `program`, `https` or a database's type; "" if the hook cannot be found."""
        with suppress(HookFailed):
            found = self.find(name)
            return found.kind if isinstance(found, Description) else _PROGRAM
        return ""

    def is_built_in(self, name: str) -> bool:
        """Return whether the hook `name` is known to be a database hook."""
        return self.find_kind(name) not in {"", *OWN_HOOKS}

    def has_one_password(self, name: str) -> bool:
        """Return whether the hook `name` is known to replace an account's only password."""
        return bool(name) and self.find_kind(name) == "postgresql-one-role"

    def count_usable_passwords(self, name: str) -> int | None:
        """Return how many passwords the clients of a hook's account can use at once, if limited.

        The result is 0 for a hook that cannot be found, because its limit is not known.
        """
        if self.has_one_password(name):
            return 1
        return {"": 0, "mariadb": 2}.get(self.find_kind(name)) if name else None

    def find_secret(self, name: str) -> str:
        """Return the name of the secret that the database hook `name` is configured for.

        Returns "" if the hook is missing, invalid or not a database hook.
        """
        with suppress(HookFailed):
            if isinstance(hook := self._load(name), DatabaseHook):
                return hook.secret
        return ""

    def find_role_servers(self) -> dict[str, RoleServer]:
        """Find the hooks that create a separate PostgreSQL account (role) for each version.

        The result maps each hook's name to its database server. Invalid hooks are skipped.
        """
        names, servers = set(self.stored), {}
        with suppress(HookFailed):  # the directory is not installed yet
            names |= self._list_installed()
        for name in sorted(names):
            with suppress(HookFailed):
                hook = self._load(name)
                if isinstance(hook, DatabaseHook) and hook.role_server is not None:
                    servers[name] = hook.role_server
        return servers

    def interpret(self, description: Description) -> Endpoint | DatabaseHook:
        """Return the endpoint or database hook that `description` describes. Raises HookFailed."""
        if description.refusal:
            raise HookFailed(description.refusal)
        if "type" not in description.fields:
            return read_endpoint(description)
        if self.read_database_hook is None:
            raise HookFailed("this manager has no hooks for databases; use a program as the hook")
        return self.read_database_hook(description)

    async def call(self, name: str, call: HookCall) -> HookResult:
        """Run the hook `name`. Raises HookFailed if it fails or exceeds `self.timeout_s`."""
        hook = self._load(name)
        if isinstance(hook, DatabaseHook):
            _check_secret(name, hook, call.secret)
            return await self._run_with_timeout(hook.change(call, self.timeout_s))
        if isinstance(hook, Endpoint):
            await post(hook, call, self.timeout_s)
        else:
            await run_program(hook, call.encode(), self.timeout_s)
        return HookResult()

    async def test(
        self,
        name: str,
        operation: str,
        secret: str,
        current: Credential | None = None,
        active: tuple[Credential, ...] = (),
    ) -> HookResult:
        """Test the hook called `name` without changing any credential. Raises HookFailed.

        A database hook tries to log in with `current`, which is its secret's primary version.
        `active` has the other versions that it has yet to revoke.

        Any other hook is sent the action `test` and the secret's name (`secret`). No values are
        sent, in case the hook mistakes the test for a real rotation.

        `operation` is a random id for this test.
        """
        hook = self._load(name)
        if isinstance(hook, DatabaseHook):
            # The id of a test is random, and only its first characters are used in names.
            made = Credential(VersionNumber(0), SecretBytes(operation.encode()))
            if current is None:
                current = Credential(VersionNumber(0), None)
            call = HookCall(operation, HookAction.TEST, hook.secret, made, current, active)
            return await self._run_with_timeout(hook.test(call, self.timeout_s))
        new, previous = Credential(VersionNumber(2), None), Credential(VersionNumber(1), None)
        try:
            return await self.call(
                name, HookCall(operation, HookAction.TEST, secret, new, previous)
            )
        except HookFailed as error:
            given = f"secret {secret!r}" if secret else "no secret, name one with --secret"
            raise HookFailed(f"{error.message} (it was given action 'test', {given})") from None

    def listed(self) -> list[tuple[str, str, str]]:
        """Return (name, kind, error message) for each hook; the message is "" for a usable one.

        Raises HookFailed if the hook directory cannot be read.
        """
        return [self._describe(name) for name in sorted({*self.stored, *self._list_installed()})]

    def find(self, name: str) -> Path | Description:
        """Return a program's path, or any other hook's description. Raises HookFailed."""
        directory.check_hook_name(name)
        found = self.stored.get(name) or self.find_installed(name)
        if found is None:
            own = "put it into the hook directory" if self.path else "set hook_directory"
            raise HookFailed(
                f"there is no hook {name!r}; for a database, run `strongroom hook add {name}.toml` "
                f"as root on a manager, and for a hook of your own, {own} on every manager"
            )
        return found

    def find_installed(self, name: str) -> Path | Description | None:
        """Like `find`, but only in the hook directory, and None if the hook is not there."""
        return None if self.path is None else directory.find_hook(self.path, name)

    def _list_installed(self) -> set[str]:
        return set() if self.path is None else directory.list_names(self.path)

    def _load(self, name: str) -> Path | Endpoint | DatabaseHook:
        found = self.find(name)
        return self.interpret(found) if isinstance(found, Description) else found

    async def _run_with_timeout(self, steps: Awaitable[HookResult]) -> HookResult:
        """Await a database hook's work, and raise HookFailed after `self.timeout_s` in total."""
        try:
            async with asyncio.timeout(self.timeout_s):
                return await steps
        except TimeoutError:
            raise HookFailed(f"the server did not respond within {self.timeout_s:g} s") from None

    def _describe(self, name: str) -> tuple[str, str, str]:
        problem = ""
        try:
            self.check(name)
        except HookFailed as error:
            problem = error.message
        # Names that are not UTF-8 must be reported as well.
        return name.encode(errors="backslashreplace").decode(), self.find_kind(name), problem


def _check_secret(name: str, hook: DatabaseHook, secret: str) -> None:
    """Raise HookFailed unless the database hook is configured for the secret named `secret`."""
    if secret != hook.secret:
        raise HookFailed(f"hook {name!r} is for secret {hook.secret!r} only")
