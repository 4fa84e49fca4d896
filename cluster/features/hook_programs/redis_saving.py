"""Saves Redis's users to disk, so that new passwords survive a restart of Redis.

If Redis has an aclfile, the hook runs ACL SAVE. Otherwise it needs CONFIG REWRITE, which copies
every user and module into the main configuration file. That is risky: Redis then refuses to start
if an included file or a command-line argument defines the same user or module.

No Redis command shows where a user or module was defined. So the hook runs CONFIG REWRITE only with
evidence that it is safe, or with the operator's permission.
"""

import glob
import os
import re
import stat
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

from strongroom.cluster.features.hook_programs import redis_client
from strongroom.cluster.features.hook_programs.server import MANUAL, Server
from strongroom.cluster.hook.contract import CredentialRefused

_ACL_SAVE: Final = ("ACL", "SAVE")
_REWRITE: Final = ("CONFIG", "REWRITE")
_CONFIG_BYTES: Final = 4 * 1024 * 1024
_DIRECTIVE: Final = re.compile(
    r"""^[ \t]*(user|include|loadmodule)[ \t]+(?:"([^"]*)"|'([^']*)'|(\S+))""",
    re.IGNORECASE | re.MULTILINE,
)
_INCLUDE_DEPTH: Final = 4
_BUILT_IN_MODULES: Final = frozenset({"vectorset", "lua"})
"""The modules that Redis 8 and Valkey 9 list although no directive loads them."""
_USE_ACLFILE: Final = (
    "move its users to an aclfile, with every line of `ACL LIST`: Redis then ignores requirepass, "
    "and without the line of user default it lets everybody in"
)

type _Directives = list[tuple[str, str]]


async def save_users(server: Server, info: Mapping[str, str], *, was_rotated: bool) -> None:
    """Make Redis save its users to disk. Raises CredentialRefused if that fails or is unsafe.

    `info` has the fields from Redis's INFO command. `was_rotated` is true if an earlier rotation
    has already saved the users in the same way.
    """
    command, _file = await _choose_command(server, info, was_rotated=was_rotated)
    await _save(server, command)


async def check_saving(server: Server, info: Mapping[str, str], *, was_rotated: bool) -> str:
    """Test whether `save_users` would work, and return a warning or "".

    The parameters and errors are those of `save_users`. Redis has no dry run, so the test really
    saves the users, except in two cases:

    - Saving could prevent Redis from restarting. The warning says so.
    - Redis runs on this machine, and its permissions show that saving would work.
    """
    command, file = await _choose_command(server, info, was_rotated=was_rotated)
    is_allowed = command == _REWRITE and "config_rewrite" in server.allowed
    if is_allowed and (harm := await _explain_harm(server, info, _read_main_file(server, file))):
        return (
            f"{harm}; this test saved nothing, but the hook's description lets every rotation run "
            f"that command; {_USE_ACLFILE}"
        )
    is_permitted = await redis_client.attempt(server, ("ACL", "DRYRUN", server.user, *command)) == [
        "OK"
    ]
    if not (is_permitted and server.is_local and _can_replace(info.get("process_id", ""), file)):
        await _save(server, command)
    return ""


def _can_replace(process_id: str, file: Path) -> bool:
    """Return whether the local Redis process `process_id` is known to be able to replace `file`.

    The result is False for a Redis in a container, because the path may mean another file there.
    """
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


async def _save(server: Server, command: redis_client.Command) -> None:
    (response,) = await redis_client.attempt(server, command)
    if response == redis_client.ErrorResponse("NOPERM"):
        raise CredentialRefused(f"user {server.user} lacks a right, see {MANUAL}")
    if isinstance(response, redis_client.ErrorResponse):
        file = "aclfile" if command == _ACL_SAVE else "configuration file"
        raise CredentialRefused(
            f"Redis cannot write its {file}, so a restart would bring the old passwords back; it "
            "must be able to replace the file: make the directory writable, and mount the "
            "directory instead of the file"
        )


async def _choose_command(
    server: Server, info: Mapping[str, str], *, was_rotated: bool
) -> tuple[redis_client.Command, Path]:
    """Return the command that makes Redis save its users, and the file that Redis then writes."""
    (setting,) = await redis_client.execute(server, ("CONFIG", "GET", "aclfile"))
    if aclfile := redis_client.fields_of(setting).get("aclfile"):
        return _ACL_SAVE, Path(str(aclfile))
    if not info.get("config_file"):
        raise CredentialRefused(
            f"a restart of Redis would bring the old password back; {_USE_ACLFILE}"
        )
    file = Path(info["config_file"])
    if "config_rewrite" not in server.allowed:
        await _check_rewrite_is_safe(server, info, was_rotated=was_rotated)
    return _REWRITE, file


async def _check_rewrite_is_safe(
    server: Server, info: Mapping[str, str], *, was_rotated: bool
) -> None:
    directives = _read_main_file(server, Path(info["config_file"]))
    if harm := await _explain_harm(server, info, directives):
        raise CredentialRefused(f"{harm}; {_USE_ACLFILE}")
    if directives is None and not was_rotated:
        raise CredentialRefused(
            "Redis has no aclfile, and would not start after CONFIG REWRITE if an included file or "
            "an argument defines a user; if the main configuration file has them all, set "
            f'config_rewrite = "allow" in the description; otherwise {_USE_ACLFILE}'
        )


async def _explain_harm(
    server: Server, info: Mapping[str, str], directives: _Directives | None
) -> str:
    """Return why Redis might not start again after CONFIG REWRITE, or "" if no risk is known.

    `info` has the fields from Redis's INFO command. `directives` has the `user`, `include` and
    `loadmodule` lines of the main configuration file, or is None if that file cannot be read.
    """
    in_file = sum(directive == "loadmodule" for directive, _ in directives or ())
    has_other_modules = await _count_modules_of_start(server, info) > in_file
    if directives is None:
        return has_other_modules * (
            "Redis has modules, and would not start after CONFIG REWRITE if an included file or an "
            "argument loads them, as in the official image of Redis 8"
        )
    users = {name for directive, name in directives if directive == "user"}
    if has_other_modules:
        what = "modules"
    elif _includes_users(directives, _INCLUDE_DEPTH) or await _has_users_from_elsewhere(
        server, users
    ):
        what = "users"
    else:
        return ""
    return (
        f"Redis has {what} from an included file or from arguments, and would not start after "
        "CONFIG REWRITE"
    )


async def _count_modules_of_start(server: Server, info: Mapping[str, str]) -> int:
    """Count the modules that Redis loaded at startup, apart from its built-in modules.

    The caller compares this number with the `loadmodule` lines of the main configuration file. A
    surplus means that some modules are defined elsewhere. The modules cannot be matched one by one,
    because INFO does not show their paths.

    Returns 0 for Redis 6, where modules are no risk: its CONFIG REWRITE does not save them.
    """
    if info.get("redis_version", "").startswith("6."):
        return 0  # it saves none
    modules, statistics = await redis_client.execute(
        server, ("INFO", "modules"), ("INFO", "commandstats")
    )
    names = set(re.findall(r"^module:name=([^,]*)", str(modules), re.MULTILINE))
    loads = re.findall(
        r"cmdstat_module\|load(?:ex)?:calls=(\d+).*failed_calls=(\d+)", str(statistics)
    )
    unloads = re.findall(r"cmdstat_module\|unload:calls=(\d+)", str(statistics))
    loaded_later = sum(int(calls) - int(failed) for calls, failed in loads) - sum(map(int, unloads))
    return len(names - _BUILT_IN_MODULES) - max(loaded_later, 0)


def _read_main_file(server: Server, file: Path) -> _Directives | None:
    return _read_directives(file) if server.is_local else None


def _read_directives(path: Path) -> _Directives | None:
    """Return a file's `user`, `include` and `loadmodule` lines, or None if it is unreadable.

    Each line is returned as (directive, first argument).
    """
    with suppress(OSError, ValueError):
        if path.is_file() and path.stat().st_size <= _CONFIG_BYTES:
            lines = _DIRECTIVE.findall(path.read_text(errors="replace"))
            return [(directive.lower(), "".join(word)) for directive, *word in lines]
    return None


def _includes_users(directives: _Directives, depth: int) -> bool:
    """Return whether a file named by an `include` in `directives` defines a Redis user.

    Includes are followed `depth` levels deep. Unreadable files are skipped.
    """
    patterns = [word for directive, word in directives if directive == "include" and depth]
    for name in (name for pattern in patterns for name in glob.glob(pattern)):  # noqa: PTH207  # absolute patterns
        included = _read_directives(Path(name)) or []
        if "user" in dict(included) or _includes_users(included, depth - 1):
            return True
    return False


async def _has_users_from_elsewhere(server: Server, in_file: set[str]) -> bool:
    """Return whether some Redis users must come from an included file or the command line.

    `in_file` lists the users in the main configuration file. Further users may have been created at
    runtime with ACL SETUSER. The result is true if Redis has counted too few of those calls to
    explain them all.

    The test is indirect because Redis overwrites its command line.
    """
    users, requirepass, statistics = await redis_client.execute(
        server, ("ACL", "LIST"), ("CONFIG", "GET", "requirepass"), ("INFO", "commandstats")
    )
    missing = 0
    for _user, name, *rules in map(str.split, redis_client.strings_of(users)):
        is_builtin = (
            name == "default"
            and {"on", "~*", "+@all"} <= set(rules)
            and ("nopass" in rules or redis_client.fields_of(requirepass).get("requirepass"))
        )
        missing += name not in in_file and not is_builtin
    calls = re.search(r"cmdstat_acl(?:\|setuser)?:calls=(\d+)", str(statistics))
    return missing > (int(calls[1]) if calls else 0)
