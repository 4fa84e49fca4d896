"""Finds hooks in the hook directory, and checks that only trusted users can change them.

A hook called NAME is either an executable file `NAME` or a configuration file `NAME.toml`, never
both. The TOML file names the server to contact.

Anybody who can replace a hook can run code as the manager's user, and so become an admin. Only that
user and root are trusted. The hook's owner and permissions are checked, as are those of all its
parent directories. Reference: docs/how-to/hooks.md#write-a-hook.
"""

import asyncio
import codecs
import os
import stat
from collections.abc import Awaitable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Literal

from strongroom.cluster.hook.contract import Credential, HookAction, HookCall, HookResult
from strongroom.cluster.hook.database import DatabaseHook, DatabaseHookReader, RoleServer
from strongroom.cluster.hook.description import read_fields
from strongroom.cluster.hook.endpoint import Endpoint, post, read_endpoint
from strongroom.cluster.hook.program import check_directory, check_owned, run_program
from strongroom.cluster.protocol.errors import HookFailed, InvalidName
from strongroom.cluster.protocol.ids import VersionNumber, check_name
from strongroom.cluster.protocol.secret_bytes import SecretBytes

DESCRIPTION: Final = ".toml"
_NAMED_FILES: Final = (".crt", ".key", ".pem", ".password")
"""The suffixes of certificate, key and password files in the hook directory.

A file with such a suffix is not listed as a hook unless it is executable.
"""
_FIRST_LINE_BYTES: Final = 256

HookKind = Literal["program", "description"]
_HTTPS: Final = "https"


@dataclass(frozen=True, slots=True)
class FoundHook:
    """A hook's executable or TOML file, as found in the manager's hook directory."""

    name: str
    kind: HookKind
    path: Path


@dataclass(slots=True)
class HookDirectory:
    """Finds and calls the hooks that are installed in the directory at `path`.

    If `path` is None, the manager has no hooks.
    """

    path: Path | None = None
    timeout_s: float = 30.0
    """The timeout for each call to a hook."""
    read_database_hook: DatabaseHookReader | None = None
    """The function that builds a database hook from its TOML file, or None if unsupported."""

    def check(self, name: str, secret: str = "") -> None:
        """Raise HookFailed unless the hook called `name` is installed correctly.

        A database hook is configured for one secret only. If `secret` is given, it must be that
        secret's name.
        """
        found = self._find(name)
        described = self.read_description(found.path) if found.kind == "description" else None
        if secret and isinstance(described, DatabaseHook):
            _check_secret(name, described, secret)

    def find_secret(self, name: str) -> str:
        """Return the name of the secret that the database hook `name` is configured for.

        Returns "" if the hook is missing, invalid or not a database hook.
        """
        with suppress(HookFailed):
            found = self._find(name)
            described = self.read_description(found.path) if found.kind == "description" else None
            if isinstance(described, DatabaseHook):
                return described.secret
        return ""

    def has_one_password(self, name: str) -> bool:
        """Return whether the hook `name` is known to replace an account's only password."""
        with suppress(HookFailed):
            return bool(name) and _describe_kind(self._find(name)) == "postgresql-one-role"
        return False

    def find_role_servers(self) -> dict[str, RoleServer]:
        """Find the hooks that create a separate PostgreSQL account (role) for each version.

        The result maps each hook's name to its database server. Invalid hooks are skipped.
        """
        names: list[str] = []
        with suppress(HookFailed):  # the directory is not installed yet
            names = [name for name, kind, bad in self.listed() if kind == "postgresql" and not bad]
        described = {name: self.read_description(self._find(name).path) for name in names}
        return {
            name: hook.role_server
            for name, hook in described.items()
            if isinstance(hook, DatabaseHook) and hook.role_server is not None
        }

    def read_description(self, description: Path) -> Endpoint | DatabaseHook:
        """Return the endpoint or database hook that a TOML file describes. Raises HookFailed."""
        fields = read_fields(description)
        if "type" not in fields:
            return read_endpoint(description)
        if self.read_database_hook is None:
            raise HookFailed("this manager has no hooks for databases; use a program as the hook")
        return self.read_database_hook(description, fields)

    async def call(self, name: str, call: HookCall) -> HookResult:
        """Run the hook `name`. Raises HookFailed if it fails or exceeds `self.timeout_s`."""
        found = self._find(name)
        if found.kind == "program":
            await run_program(found.path, call.encode(), self.timeout_s)
            return HookResult()
        described = self.read_description(found.path)
        if isinstance(described, Endpoint):
            await post(described, call, self.timeout_s)
            return HookResult()
        _check_secret(name, described, call.secret)
        return await self._run_with_timeout(described.change(call, self.timeout_s))

    async def test(
        self, name: str, operation: str, secret: str, current: Credential | None = None
    ) -> HookResult:
        """Test the hook called `name` without changing any credential. Raises HookFailed.

        A database hook tries to log in with `current`, which is its secret's primary version.

        Any other hook is sent the action `test` and the secret's name (`secret`). No values are
        sent, in case the hook mistakes the test for a real rotation.

        `operation` is a random id for this test.
        """
        found = self._find(name)
        described = self.read_description(found.path) if found.kind == "description" else None
        if isinstance(described, DatabaseHook):
            # The id of a test is random, and only its first characters are used in names.
            made = Credential(VersionNumber(0), SecretBytes(operation.encode()))
            if current is None:
                current = Credential(VersionNumber(0), None)
            call = HookCall(operation, HookAction.TEST, described.secret, made, current)
            return await self._run_with_timeout(described.test(call, self.timeout_s))
        new, previous = Credential(VersionNumber(2), None), Credential(VersionNumber(1), None)
        try:
            return await self.call(
                name, HookCall(operation, HookAction.TEST, secret, new, previous)
            )
        except HookFailed as error:
            given = f"secret {secret!r}" if secret else "no secret, name one with --secret"
            raise HookFailed(f"{error.message} (it was given action 'test', {given})") from None

    def listed(self) -> list[tuple[str, str, str]]:
        """Return (name, kind, error message) for each hook in the hook directory.

        The error message is "" for a usable hook.
        """
        if self.path is None:
            return []
        try:
            entries = os.listdir(self.path)  # noqa: PTH208  # names, not paths
        except OSError as error:
            raise HookFailed(f"the hook directory cannot be read: {error.strerror}") from None
        named = _list_referenced_files(self.path, entries)
        hooks = (
            entry
            for entry in entries
            if entry not in named and not _is_named_file(self.path / entry)
        )
        return [
            self._describe_hook(name)
            for name in sorted({h.removesuffix(DESCRIPTION) for h in hooks})
        ]

    async def _run_with_timeout(self, steps: Awaitable[HookResult]) -> HookResult:
        """Await a database hook's work, and raise HookFailed after `self.timeout_s` in total."""
        try:
            async with asyncio.timeout(self.timeout_s):
                return await steps
        except TimeoutError:
            raise HookFailed(f"the server did not respond within {self.timeout_s:g} s") from None

    def _describe_hook(self, name: str) -> tuple[str, str, str]:
        kind = ""
        try:
            found = self._find(name)
            kind = _describe_kind(found)
            self.check(name)
        except HookFailed as error:
            # Names that are not UTF-8 must be reported as well.
            return name.encode(errors="backslashreplace").decode(), kind, error.message
        return name, kind, ""

    def _find(self, name: str) -> FoundHook:
        if self.path is None:
            raise HookFailed(
                "this manager has no hook directory; set hook_directory in its configuration "
                "(`strongroom hook test` names each such manager)"
            )
        _check_hook_name(name)
        program, description = self.path / name, self.path / f"{name}{DESCRIPTION}"
        present = [path for path in (program, description) if os.path.lexists(path)]
        if not present:
            raise HookFailed(f"there is no hook {name!r} in this manager's hook directory")
        if len(present) > 1:
            raise HookFailed(f"hook {name!r} exists as a program and as a description; remove one")
        if not self.path.is_absolute():
            raise HookFailed("hook_directory takes an absolute path")
        check_directory(self.path, "the hook directory")
        _check_file(present[0], name, executable=present[0] == program)
        return FoundHook(name, "program" if present[0] == program else "description", present[0])


def _check_secret(name: str, hook: DatabaseHook, secret: str) -> None:
    """Raise HookFailed unless the database hook is configured for the secret named `secret`."""
    if secret != hook.secret:
        raise HookFailed(f"hook {name!r} is for secret {hook.secret!r} only, see {name}.toml")


def _describe_kind(found: FoundHook) -> str:
    """Return a hook's kind: `program`, `https`, or a database type such as `postgresql`."""
    if found.kind == "program":
        return found.kind
    with suppress(HookFailed):
        return read_fields(found.path).get("type", _HTTPS)
    return _HTTPS


def _list_referenced_files(directory: Path, entries: Sequence[str]) -> set[str]:
    """Return the file paths that appear in the hooks' TOML files, such as paths of keys.

    `entries` lists the file names in `directory`.
    """
    named: set[str] = set()
    for entry in entries:
        if entry.endswith(DESCRIPTION):
            with suppress(HookFailed):
                fields = read_fields(directory / entry)
                named |= {text for field, text in fields.items() if field.endswith("_file")}
    return named


def _is_named_file(path: Path) -> bool:
    return path.name.endswith(_NAMED_FILES) and not os.access(path, os.X_OK)


def _check_hook_name(name: str) -> None:
    try:
        check_name(name)
    except InvalidName:
        raise HookFailed("a hook is named by its file's name, without a path") from None
    if name.endswith(DESCRIPTION):
        raise HookFailed(f"a hook is named without {DESCRIPTION}")


def _check_file(path: Path, name: str, *, executable: bool) -> None:
    found = check_owned(path, f"hook {name!r}")
    if executable and not found.st_mode & stat.S_IXUSR:
        raise HookFailed(f"hook {name!r} is not executable; run `chmod 0755` on it")
    if executable:
        _check_first_line(path, name)


def _check_first_line(path: Path, name: str) -> None:
    """Raise HookFailed if a script cannot run because it was saved in a Windows format.

    A byte-order mark or a CRLF in the `#!` line stops the kernel from finding the interpreter.
    """
    first = b""
    with suppress(OSError), path.open("rb") as program:  # a program need not be readable
        first = program.readline(_FIRST_LINE_BYTES)
    if first.startswith(codecs.BOM_UTF8):
        raise HookFailed(
            f"hook {name!r} begins with a byte-order mark, so its interpreter is not found; run "
            "`sed -i '1s/^\\xEF\\xBB\\xBF//'` on it"
        )
    if first.startswith(b"#!") and first.endswith(b"\r\n"):
        raise HookFailed(
            f"the lines of hook {name!r} end as on Windows, so its interpreter is not found; run "
            "`sed -i 's/\\r$//'` on it"
        )
