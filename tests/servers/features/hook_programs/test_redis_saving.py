"""Saving rotated passwords to Redis's configuration must not damage that configuration.

A Redis that loads modules must still restart, and its authentication must stay enabled.
"""

import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from strongroom.cluster.hook.contract import CredentialRefused, HookAction, HookResult
from strongroom.cluster.hook.hooks import Hooks
from strongroom.cluster.protocol.errors import HookFailed
from tests.harness.network.ports import find_free_ports
from tests.harness.servers.database import (
    SEEMS_REMOTE,
    call_db_hook,
    query_redis,
    redis_admits,
    restart_database,
    run_hook_test,
    run_redis,
    write_hook_config,
)

OLD, NEW = "o" * 32, "n" * 32
USERS = (f"user web on >{OLD} ~* +@all", "user strongroom on >hook +acl +config +info")
MODULE = """
int RedisModule_OnLoad(void **context, void **words, int count) {
    int (*find)(const char *, void *) = context[0];
    int (*is_taken)(const char *);
    void (*register_as)(void *, const char *, int, int);
    find("RedisModule_IsModuleNameBusy", &is_taken);
    find("RedisModule_SetModuleAttribs", &register_as);
    if (is_taken("empty")) return 1;
    register_as(context, "empty", 1, 1);
    return 0;
}
"""
"""The C source of an empty Redis module that, like real modules, cannot be loaded twice."""


@pytest.fixture(scope="module")
def module(tmp_path_factory: pytest.TempPathFactory) -> Path:
    if shutil.which("cc") is None:
        pytest.skip("no cc; install Debian's package gcc")
    path = tmp_path_factory.mktemp("module") / "empty.so"
    argv = ["cc", "-shared", "-fPIC", "-nostdlib", "-o", str(path), "-x", "c", "-"]
    subprocess.run(argv, input=MODULE, text=True, check=True)
    return path


@contextmanager
def run_redis_with_module(module: Path, source: str, tmp_path: Path) -> Iterator[Path]:
    """Start a Redis server that has loaded `module` and keeps its users in redis.conf. Yield the
    server's directory.

    `source` says what loads the module: redis.conf ("file"), an included file ("include"), the
    command line ("arguments") or MODULE LOAD ("command").
    """
    included = tmp_path / "modules.conf"
    included.write_text(f"loadmodule {module}" if source == "include" else "")
    settings = [*USERS, f"include {included}", "bind 127.0.0.1", "enable-module-command yes"]
    settings += [f"loadmodule {module}"] if source == "file" else []
    arguments = ["--port", str(find_free_ports(1)[0])]
    arguments += ["--loadmodule", str(module)] if source == "arguments" else []
    with run_redis(*settings, arguments=arguments) as base:
        if source == "command":
            assert query_redis(base, "MODULE", "LOAD", str(module)) == "OK"
        else:
            assert query_redis(base, "MODULE", "LOAD", "/none").startswith("ERR")
        yield base


def write_hook(base: Path, tmp_path: Path, *, is_remote: bool = False, **fields: str) -> Hooks:
    place = {"address": f"{base}/socket"}
    if is_remote:
        port = query_redis(base, "CONFIG", "GET", "port").split()[1]
        place = {"address": f"{SEEMS_REMOTE}:{port}", "ca_file": ""}
    login = {"user": "strongroom", "account": "web"}
    hooks = write_hook_config(tmp_path / "hooks", type="redis", **login, **place, **fields)
    (tmp_path / "hooks" / "db.password").write_text("hook")
    return hooks


@pytest.mark.parametrize("is_remote", [False, True])
@pytest.mark.parametrize("source", ["arguments", "include"])
async def test_rotation_is_refused_if_redis_module_is_loaded_by_command_line_or_included_file(
    module: Path, tmp_path: Path, source: str, is_remote: bool
) -> None:
    """A rotation saves the new password with CONFIG REWRITE, after which Redis would no longer
    start if a module is loaded from outside redis.conf. An upgrade of Redis can add such modules,
    so every rotation checks for them.
    """
    with run_redis_with_module(module, source, tmp_path) as base:
        hooks = write_hook(base, tmp_path, is_remote=is_remote)
        with pytest.raises(HookFailed, match="modules") as refusal:
            await run_hook_test(hooks, OLD)
        assert "allow" not in refusal.value.message
        with pytest.raises(CredentialRefused, match="modules"):
            await call_db_hook(hooks, HookAction.PREPARE, NEW, OLD, old_version=2)
        await call_db_hook(hooks, HookAction.ROLLBACK, NEW, OLD, old_version=2)
        restart_database(base)
        assert redis_admits(base, "web", OLD) is True
        assert redis_admits(base, "web", NEW) is False


@pytest.mark.parametrize("source", ["file", "command"])
async def test_rotation_works_if_redis_module_is_loaded_by_main_config_file_or_at_runtime(
    module: Path, tmp_path: Path, source: str
) -> None:
    with run_redis_with_module(module, source, tmp_path) as base:
        hooks = write_hook(base, tmp_path)
        assert await run_hook_test(hooks, OLD) == HookResult()
        await call_db_hook(hooks, HookAction.PREPARE, NEW, OLD)
        restart_database(base)
        assert redis_admits(base, "web", NEW)


@pytest.mark.parametrize(("source", "is_remote"), [("arguments", False), ("file", True)])
async def test_hook_test_command_warns_about_redis_modules_without_rewriting_the_config_file(
    module: Path, tmp_path: Path, source: str, is_remote: bool
) -> None:
    with run_redis_with_module(module, source, tmp_path) as base:
        hooks = write_hook(base, tmp_path, is_remote=is_remote, config_rewrite="allow")
        before = (base / "redis.conf").read_text()
        assert "modules" in (await run_hook_test(hooks, OLD)).warning
        assert (base / "redis.conf").read_text() == before
        await call_db_hook(hooks, HookAction.PREPARE, NEW, OLD)
        assert (base / "redis.conf").read_text() != before


async def test_hook_test_command_warns_if_redis_users_are_defined_in_an_included_config_file(
    tmp_path: Path,
):
    (tmp_path / "users.conf").write_text("\n".join(USERS))
    with run_redis(f"include {tmp_path}/users.conf") as base:
        result = await run_hook_test(write_hook(base, tmp_path, config_rewrite="allow"), OLD)
        assert "users" in result.warning


async def test_rotation_works_after_moving_redis_users_to_an_acl_file_as_the_error_advises(
    module: Path, tmp_path: Path
) -> None:
    users = tmp_path / "users.acl"
    with run_redis_with_module(module, "arguments", tmp_path) as base:
        query_redis(base, "CONFIG", "SET", "requirepass", "shared")
        with pytest.raises(HookFailed, match="aclfile") as refusal:
            await run_hook_test(write_hook(base, tmp_path), OLD)
        command = refusal.value.message.split("`")[1].split()
        users.write_text(query_redis(base, *command, login=("-a", "shared")))
    (tmp_path / "empty.acl").touch()
    # The server starts open, so that the test sees it start, and then loads the file as at a start.
    with run_redis(
        f"aclfile {tmp_path}/empty.acl", arguments=["--loadmodule", str(module)]
    ) as base:
        users.replace(tmp_path / "empty.acl")
        query_redis(base, "ACL", "LOAD")
        await call_db_hook(write_hook(base, tmp_path), HookAction.PREPARE, NEW, OLD)
        assert query_redis(base, "PING").startswith("NOAUTH")
        assert redis_admits(base, "default", "shared")
        assert redis_admits(base, "web", NEW)
