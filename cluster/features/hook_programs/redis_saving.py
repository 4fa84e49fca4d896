"""Saves the users of Redis, so that it starts again, and with the same passwords.

With an aclfile that is ACL SAVE. Without one, CONFIG REWRITE copies every user into the main
configuration file, and Redis refuses to start if an included file or an argument defines one of
them too. No command shows where a user was defined, so the hook rewrites only with evidence that
this is safe, or with the operator's permission.
"""

import glob
import os
import re
import stat
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

from strongroom.cluster.features.hook_programs.redis_client import (
    Command,
    ErrorResponse,
    attempt,
    execute,
    fields_of,
    strings_of,
)
from strongroom.cluster.features.hook_programs.server import MANUAL, Server
from strongroom.cluster.hook.contract import CredentialRefused

_ACL_SAVE: Final = ("ACL", "SAVE")
_REWRITE: Final = ("CONFIG", "REWRITE")
_CONFIG_BYTES: Final = 4 * 1024 * 1024
_DIRECTIVE: Final = re.compile(
    r"""^[ \t]*(user|include)[ \t]+(?:"([^"]*)"|'([^']*)'|(\S+))""", re.IGNORECASE | re.MULTILINE
)
_INCLUDE_DEPTH: Final = 4


async def save_users(server: Server, info: Mapping[str, str], *, was_rotated: bool) -> None:
    """Write the users to the server's disk. Raises CredentialRefused if it cannot do so safely.

    `was_rotated`: the server has a password of an earlier rotation, which saved them the same way.
    """
    command, _file = await _choose_command(server, info, was_rotated=was_rotated)
    await _save(server, command)


async def check_saving(server: Server, info: Mapping[str, str], *, was_rotated: bool) -> None:
    """Raise CredentialRefused if `save_users` would. Saves, unless this machine shows that it
    would work: Redis has no dry run."""
    command, file = await _choose_command(server, info, was_rotated=was_rotated)
    is_permitted = await attempt(server, ("ACL", "DRYRUN", server.user, *command)) == ["OK"]
    if not (is_permitted and server.is_local and _can_replace(info.get("process_id", ""), file)):
        await _save(server, command)


def _can_replace(process_id: str, file: Path) -> bool:
    """Return whether a process of Redis, with the same mounts as ours, can rename onto a file."""
    with suppress(OSError, ValueError):
        process = Path("/proc", str(int(process_id)))
        mounts = (process / "mountinfo").read_text()
        path = (file if file.is_absolute() else process / "cwd" / file).resolve(strict=True)
        directory = path.parent.stat()
        user = re.search(r"^Uid:\s+\d+\s+(\d+)", (process / "status").read_text(), re.MULTILINE)
        return (
            (process / "comm").read_text().startswith("redis")
            and mounts == Path("/proc/self/mountinfo").read_text()
            and not any(line.split()[4].endswith(f"/{path.name}") for line in mounts.splitlines())
            and not os.statvfs(path).f_flag & os.ST_RDONLY
            and user is not None
            and int(user[1]) in {0, directory.st_uid}
            and bool(directory.st_mode & stat.S_IWUSR)
        )
    return False


async def _save(server: Server, command: Command) -> None:
    (response,) = await attempt(server, command)
    if response == ErrorResponse("NOPERM"):
        raise CredentialRefused(f"user {server.user} lacks a right, see {MANUAL}")
    if isinstance(response, ErrorResponse):
        file = "aclfile" if command == _ACL_SAVE else "configuration file"
        raise CredentialRefused(
            f"Redis cannot write its {file}, so a restart would bring the old passwords back; it "
            "must be able to replace the file: make the directory writable, and mount the "
            "directory instead of the file"
        )


async def _choose_command(
    server: Server, info: Mapping[str, str], *, was_rotated: bool
) -> tuple[Command, Path]:
    """Return the command that saves the users, and the file that it writes."""
    (setting,) = await execute(server, ("CONFIG", "GET", "aclfile"))
    if aclfile := fields_of(setting).get("aclfile"):
        return _ACL_SAVE, Path(str(aclfile))
    if not info.get("config_file"):
        raise CredentialRefused(
            "a restart of Redis would bring the old password back: start it with an aclfile"
        )
    file = Path(info["config_file"])
    if "config_rewrite" not in server.allowed:
        await _check_rewrite_is_safe(server, file, was_rotated=was_rotated)
    return _REWRITE, file


async def _check_rewrite_is_safe(server: Server, file: Path, *, was_rotated: bool) -> None:
    directives = _read_directives(file) if server.is_local else None
    if directives is None:
        if was_rotated:
            return
        raise CredentialRefused(
            "Redis has no aclfile, and would not start after CONFIG REWRITE if an included file or "
            "an argument defines a user; move its users to an aclfile, or, if the main "
            'configuration file has them all, set config_rewrite = "allow" in the description'
        )
    if _includes_users(directives, _INCLUDE_DEPTH) or await _has_users_from_elsewhere(
        server, {name for directive, name in directives if directive == "user"}
    ):
        raise CredentialRefused(
            "Redis has users from an included file or from arguments, and would not start after "
            "CONFIG REWRITE; move its users to an aclfile"
        )


def _read_directives(path: Path) -> list[tuple[str, str]] | None:
    """Return the `user` and `include` lines of a file with their first word; None if unreadable."""
    with suppress(OSError, ValueError):
        if path.is_file() and path.stat().st_size <= _CONFIG_BYTES:
            lines = _DIRECTIVE.findall(path.read_text(errors="replace"))
            return [(directive.lower(), "".join(word)) for directive, *word in lines]
    return None


def _includes_users(directives: list[tuple[str, str]], depth: int) -> bool:
    """Return whether an included file is known to define a user."""
    patterns = [word for directive, word in directives if directive == "include" and depth]
    for name in (name for pattern in patterns for name in glob.glob(pattern)):  # noqa: PTH207  # absolute patterns
        included = _read_directives(Path(name)) or []
        if "user" in dict(included) or _includes_users(included, depth - 1):
            return True
    return False


async def _has_users_from_elsewhere(server: Server, in_file: set[str]) -> bool:
    """Return whether more users are missing from the main file than ACL SETUSER can have created.

    Redis overwrites its command line, so this is the only trace of `--user` arguments.
    """
    users, requirepass, statistics = await execute(
        server, ("ACL", "LIST"), ("CONFIG", "GET", "requirepass"), ("INFO", "commandstats")
    )
    missing = 0
    for _user, name, *rules in map(str.split, strings_of(users)):
        is_builtin = (
            name == "default"
            and {"on", "~*", "+@all"} <= set(rules)
            and ("nopass" in rules or fields_of(requirepass).get("requirepass"))
        )
        missing += name not in in_file and not is_builtin
    calls = re.search(r"cmdstat_acl(?:\|setuser)?:calls=(\d+)", str(statistics))
    return missing > (int(calls[1]) if calls else 0)
