"""Tests the hook that rotates Redis passwords, on real servers that save their users to a file."""

import socket
from collections.abc import Iterator
from pathlib import Path

import pytest

from strongroom.cluster.features.hook_programs.server import Server
from strongroom.cluster.hook.contract import CredentialRefused, HookAction, HookResult
from strongroom.cluster.hook.hooks import Hooks
from strongroom.cluster.protocol.errors import HookFailed
from tests.harness.clusters.running import wait_until
from tests.harness.network.ports import find_free_ports
from tests.harness.servers.database import (
    ACCENTED,
    HOOK_PASSWORD,
    NO_PASSWORDS,
    SEEMS_REMOTE,
    call_db_hook,
    query_redis,
    redis_admits,
    restart_database,
    run_hook_test,
    run_redis,
    write_hook_config,
)
from tests.harness.servers.hook_endpoint import Authority

OLD, NEW = "canary-old", "canary-new"
RIGHTS = ("+acl", "+config", "+info")
"""The rights of the hook's Redis user, from docs/how-to/hooks.md#rotate-a-database-password."""
USERS = ("user web on >canary-old ~* +@all", "user strongroom on >hook +acl +config +info")


@pytest.fixture(params=["redis.conf", "users.acl"])
def server(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[tuple[Path, Path]]:
    """Start a Redis server. Yield its directory and the file in which it saves its users, which is
    either an ACL file or redis.conf.
    """
    users = tmp_path / "users.acl"
    users.touch()
    is_list = request.param == users.name
    with run_redis(f"aclfile {users}" if is_list else "maxclients 100") as base:
        query_redis(base, "ACL", "SETUSER", "strongroom", "on", f">{HOOK_PASSWORD}", *RIGHTS)
        query_redis(base, "ACL", "SETUSER", "web", "on", ">first", "+@all", "~*")
        yield base, users if is_list else base / "redis.conf"


def write_hook(base: Path, tmp_path: Path, **fields: str) -> Hooks:
    content = {
        "type": "redis",
        "address": f"{base}/socket",
        "user": "strongroom",
        "account": "web",
        **fields,
    }
    return write_hook_config(tmp_path / "hooks", **content)


def try_old_and_new(base: Path) -> tuple[bool, bool]:
    return redis_admits(base, "web", OLD), redis_admits(base, "web", NEW)


async def test_redis_accepts_old_and_new_password_until_one_is_revoked(
    server: tuple[Path, Path], tmp_path: Path
) -> None:
    base, users = server
    hooks = write_hook(base, tmp_path)
    for action in (HookAction.PREPARE, HookAction.PREPARE, HookAction.CONFIRM):
        await call_db_hook(hooks, action, NEW, OLD)
        assert try_old_and_new(base) == (True, True)
    for _ in range(2):
        await call_db_hook(hooks, HookAction.RETIRE, NEW, OLD)
        assert try_old_and_new(base) == (False, True)
    for _ in range(2):
        await call_db_hook(hooks, HookAction.ROLLBACK, NEW, OLD)
        assert try_old_and_new(base) == (True, False)
    assert redis_admits(base, "web", "first"), "another client's password stays"
    kept = query_redis(base, "ACL", "LIST")
    assert any(
        line in users.read_text() for line in kept.splitlines() if line.startswith("user web")
    )


async def test_rotation_away_from_a_revoked_password_does_not_add_it_again(
    server: tuple[Path, Path], tmp_path: Path
) -> None:
    base, _users = server
    hooks = write_hook(base, tmp_path)
    await run_hook_test(hooks, OLD)
    assert try_old_and_new(base) == (False, False)
    for action in (HookAction.PREPARE, HookAction.CONFIRM, HookAction.RETIRE):
        result = await call_db_hook(hooks, action, NEW, OLD, active=["first"], is_old_revoked=True)
        assert result.checked
        assert try_old_and_new(base) == (False, True)
        assert redis_admits(base, "web", "first")


async def test_hook_test_command_reports_wrong_settings_without_changing_redis(
    server: tuple[Path, Path], tmp_path: Path
) -> None:
    base, users = server
    before = query_redis(base, "ACL", "LIST"), users.read_text()
    await write_hook(base, tmp_path).test("db", "a" * 26, "")
    assert (query_redis(base, "ACL", "LIST"), users.read_text()) == before
    for field, value, problem in (
        ("account", "nobody", "Redis has no user nobody"),
        ("user", "missing", "the password of user missing is wrong"),
        ("address", f"{tmp_path}/none", "Redis was not reached: No such file"),
    ):
        with pytest.raises(HookFailed, match=problem):
            await write_hook(base, tmp_path, **{field: value}).test("db", "a" * 26, "")
    query_redis(base, "ACL", "SETUSER", "strongroom", "-acl")
    with pytest.raises(HookFailed, match="user strongroom lacks a right"):
        await write_hook(base, tmp_path).test("db", "a" * 26, "")


async def test_rotation_is_refused_if_redis_cannot_save_passwords(tmp_path: Path) -> None:
    with run_redis() as base:
        query_redis(base, "ACL", "SETUSER", "web", "on", ">first")
        query_redis(base, "ACL", "SETUSER", "strongroom", "on", f">{HOOK_PASSWORD}", *RIGHTS)
        with pytest.raises(HookFailed, match="a restart of Redis would bring the old password"):
            await call_db_hook(write_hook(base, tmp_path), HookAction.PREPARE, NEW, OLD)
        assert try_old_and_new(base) == (False, False)


@pytest.mark.threat("T-38")
async def test_hook_rejects_certificate_of_other_ca_or_host(tmp_path: Path) -> None:
    authority = Authority("issuing", parent=Authority())
    chain, key = authority.issue(tmp_path, "server", server=True)
    (port,) = find_free_ports(1)
    tls = (f"tls-port {port}", f"tls-cert-file {chain}", f"tls-key-file {key}")
    with run_redis(*tls, "tls-auth-clients no") as base:
        query_redis(base, "ACL", "SETUSER", "strongroom", "on", f">{HOOK_PASSWORD}", *RIGHTS)
        query_redis(base, "ACL", "SETUSER", "web", "on", ">first")
        named = {"address": f"127.0.0.1:{port}", "ca_file": str(authority.write_der(tmp_path))}
        await write_hook(base, tmp_path, **named).test("db", "a" * 26, "")
        other_name = {**named, "address": f"localhost:{port}"}
        with pytest.raises(HookFailed, match="certificate of Redis does not verify"):
            await write_hook(base, tmp_path, **other_name).test("db", "a" * 26, "")
        Authority("stranger").write_der(tmp_path)
        with pytest.raises(HookFailed, match="certificate of Redis does not verify"):
            await write_hook(base, tmp_path, **named).test("db", "a" * 26, "")


def add_users(base: Path) -> None:
    query_redis(base, "ACL", "SETUSER", "strongroom", "on", f">{HOOK_PASSWORD}", *RIGHTS)
    query_redis(base, "ACL", "SETUSER", "web", "on", f">{OLD}")


def write_hook_for_listed_users(base: Path, tmp_path: Path, **fields: str) -> Hooks:
    hooks = write_hook(base, tmp_path, **fields)
    (tmp_path / "hooks" / "db.password").write_text("hook")
    return hooks


async def assert_refused_unchanged(
    hooks: Hooks, base: Path, reason: str, current: str = OLD
) -> None:
    """Assert that the Redis rotation hook refuses to set a new password, and changes no user.

    Both a trial run and a real attempt must fail with a message that matches `reason`. Rolling back
    the failed attempt must succeed.
    """
    before = query_redis(base, "ACL", "LIST")
    with pytest.raises(HookFailed, match=reason):
        await run_hook_test(hooks, current)
    with pytest.raises(CredentialRefused, match=reason):
        await call_db_hook(hooks, HookAction.PREPARE, NEW, current)
    await call_db_hook(hooks, HookAction.ROLLBACK, NEW, current)
    assert query_redis(base, "ACL", "LIST") == before


async def test_rotated_passwords_survive_redis_restarts(server: tuple[Path, Path], tmp_path: Path):
    base, _users = server
    hooks = write_hook(base, tmp_path)
    for old, new in (("first", OLD), (OLD, NEW)):
        assert await call_db_hook(hooks, HookAction.PREPARE, new, old) == HookResult()
        restart_database(base)
        assert await call_db_hook(hooks, HookAction.RETIRE, new, old) == HookResult()
        restart_database(base)
        assert redis_admits(base, "web", old) is False
        assert redis_admits(base, "web", new) is True


async def test_hook_reports_working_redis_passwords_that_strongroom_does_not_manage(
    server: tuple[Path, Path], tmp_path: Path
) -> None:
    base, _users = server
    hooks = write_hook(base, tmp_path)
    query_redis(base, "ACL", "SETUSER", "web", ">pinned")
    query_redis(base, "ACL", "SETUSER", "strongroom", "+client|list")
    await call_db_hook(hooks, HookAction.PREPARE, NEW, OLD)
    with socket.socket(socket.AF_UNIX) as session:
        session.connect(f"{base}/socket")
        session.sendall(f"AUTH web {OLD}\r\n".encode())
        assert session.recv(5) == b"+OK\r\n"
        result = await call_db_hook(hooks, HookAction.RETIRE, NEW, OLD, active=["pinned"])
    (other,) = result.other_passwords
    assert "number 1 of 3 in `ACL GETUSER web`" in other
    assert result.checked is True
    assert result.open_sessions == 1
    with pytest.raises(HookFailed, match="has the same value as version 10"):
        await call_db_hook(hooks, HookAction.RETIRE, NEW, "pinned", active=["pinned\n"])
    assert all(redis_admits(base, "web", password) for password in ("first", "pinned", NEW))


async def test_rotation_hook_fails_if_the_redis_user_is_disabled_or_needs_no_password(
    server: tuple[Path, Path], tmp_path: Path
) -> None:
    base, _users = server
    hooks = write_hook(base, tmp_path)
    await call_db_hook(hooks, HookAction.PREPARE, NEW, OLD)
    query_redis(base, "ACL", "SETUSER", "web", "off")
    with pytest.raises(CredentialRefused, match="refuses the new credential"):
        await call_db_hook(hooks, HookAction.CONFIRM, NEW, OLD)
    with pytest.raises(HookFailed, match="web is disabled"):
        await run_hook_test(hooks)
    query_redis(base, "ACL", "SETUSER", "web", "on", "nopass")
    with pytest.raises(HookFailed, match="still accepts version 1"):
        await call_db_hook(hooks, HookAction.RETIRE, NEW, OLD)
    with pytest.raises(HookFailed, match="would lock out its clients"):
        await run_hook_test(hooks)


@pytest.mark.parametrize("source", ["include", "arguments"])
async def test_config_rewrite_that_would_break_redis_restart_is_refused(
    tmp_path: Path, source: str
) -> None:
    included = tmp_path / "users.conf"
    included.write_text("\n".join(USERS) if source == "include" else "")
    words = [f"--{line}".split() for line in USERS if source == "arguments"]
    with run_redis(f"include {included}", arguments=[w for line in words for w in line]) as base:
        await assert_refused_unchanged(
            write_hook_for_listed_users(base, tmp_path), base, "move its users to an aclfile"
        )
        restart_database(base)
        assert try_old_and_new(base) == (True, False)


async def test_only_the_first_rotation_needs_permission_to_rewrite_a_remote_redis_config_file(
    tmp_path: Path,
) -> None:
    (port,) = find_free_ports(1)
    remote = {"address": f"{SEEMS_REMOTE}:{port}", "ca_file": ""}
    generated = "g" * 32
    with run_redis(*USERS, "bind 127.0.0.1", arguments=["--port", str(port)]) as base:
        hooks = write_hook_for_listed_users(base, tmp_path, **remote)
        await assert_refused_unchanged(hooks, base, 'set config_rewrite = "allow"')
        hooks = write_hook_for_listed_users(base, tmp_path, **remote, config_rewrite="allow")
        await call_db_hook(hooks, HookAction.PREPARE, generated, OLD)
        hooks = write_hook_for_listed_users(base, tmp_path, **remote)
        await call_db_hook(hooks, HookAction.PREPARE, NEW, generated, old_version=2)
        await call_db_hook(hooks, HookAction.RETIRE, NEW, OLD, active=[generated])
        restart_database(base)
        assert try_old_and_new(base) == (False, True)


@pytest.mark.needs_root
async def test_aclfile_that_is_a_bind_mount_is_refused(tmp_path: Path) -> None:
    users = tmp_path / "users.acl"
    users.write_text("\n".join(USERS))
    mounted = ["unshare", "--mount", "sh", "-c", 'mount --bind "$0" "$0" && exec "$@"', str(users)]
    with run_redis(f"aclfile {users}", launcher=mounted) as base:
        await assert_refused_unchanged(
            write_hook_for_listed_users(base, tmp_path), base, "mount the directory instead"
        )


async def test_rotation_on_a_redis_replica_is_refused_unless_explicitly_allowed(
    tmp_path: Path,
):
    (port,) = find_free_ports(1)
    with (
        run_redis("bind 127.0.0.1", arguments=["--port", str(port)]) as primary,
        run_redis(f"replicaof 127.0.0.1 {port}") as replica,
    ):
        add_users(primary)
        add_users(replica)
        await assert_refused_unchanged(write_hook(replica, tmp_path), replica, "is a replica")
        await call_db_hook(
            write_hook(replica, tmp_path, replica="allow"), HookAction.PREPARE, NEW, OLD
        )
        assert try_old_and_new(primary) == (True, False)
        assert try_old_and_new(replica) == (True, True)


@pytest.mark.parametrize("way_on", ["allowed", "urgent"])
async def test_primary_with_a_replica_is_rotated_only_if_allowed_or_urgent(
    tmp_path: Path, way_on: str
):
    (port,) = find_free_ports(1)
    with (
        run_redis("bind 127.0.0.1", arguments=["--port", str(port)]) as primary,
        run_redis(f"replicaof 127.0.0.1 {port}"),
    ):
        add_users(primary)
        wait_until(lambda: "connected_slaves:1" in query_redis(primary, "INFO"), "it replicates")
        await assert_refused_unchanged(write_hook(primary, tmp_path), primary, "has replicas")
        hooks = write_hook(primary, tmp_path, replica="allow" if way_on == "allowed" else "refuse")
        for action in (HookAction.PREPARE, HookAction.RETIRE):
            result = await call_db_hook(hooks, action, NEW, OLD, is_urgent=way_on == "urgent")
            assert not result.checked
        assert try_old_and_new(primary) == (False, True)


async def test_node_of_a_redis_cluster_is_never_rotated(tmp_path: Path):
    port, bus = find_free_ports(2)
    settings = "cluster-enabled yes", f"cluster-port {bus}", "bind 127.0.0.1"
    with run_redis(*settings, arguments=["--port", str(port)]) as base:
        add_users(base)
        hooks = write_hook(base, tmp_path, replica="allow")
        await assert_refused_unchanged(hooks, base, "Redis Cluster")
        with pytest.raises(CredentialRefused, match="Redis Cluster"):
            await call_db_hook(hooks, HookAction.PREPARE, NEW, OLD, is_urgent=True)
        assert try_old_and_new(base) == (True, False)


@pytest.mark.parametrize("value", [ACCENTED, *NO_PASSWORDS], ids=["accent", "lines", "latin-1"])
async def test_any_value_is_revoked_but_only_a_password_by_a_routine_rotation(
    tmp_path: Path, value: str
):
    with run_redis("maxclients 100") as base:
        add_users(base)
        query_redis(base, "ACL", "SETUSER", "web", "resetpass", f">{value}")
        hooks, is_urgent = write_hook(base, tmp_path), value != ACCENTED
        if is_urgent:
            await assert_refused_unchanged(hooks, base, "could not restore", value)
        assert redis_admits(base, "web", value)
        for action in (HookAction.PREPARE, HookAction.RETIRE):
            assert (
                await call_db_hook(hooks, action, NEW, value, is_urgent=is_urgent) == HookResult()
            )
        assert [redis_admits(base, "web", password) for password in (value, NEW)] == [False, True]


async def test_hook_test_lists_other_passwords_only_beside_the_current_one(tmp_path: Path):
    with run_redis("maxclients 100") as base:
        add_users(base)
        hooks = write_hook(base, tmp_path)
        assert (await run_hook_test(hooks, OLD)).other_passwords == ()
        assert (await run_hook_test(hooks, NEW)).other_passwords is None
        query_redis(base, "ACL", "SETUSER", "web", f">{NEW}")
        (other,) = (await run_hook_test(hooks, NEW)).other_passwords
        assert "number 1 of 2" in other


async def test_rotation_hook_refuses_to_replace_the_password_that_it_logs_in_with(tmp_path: Path):
    with run_redis("maxclients 100") as base:
        query_redis(base, "ACL", "SETUSER", "web", "on", f">{HOOK_PASSWORD}", *RIGHTS)
        hooks = write_hook(base, tmp_path, user="web")
        with pytest.raises(HookFailed, match="would lock itself out"):
            await run_hook_test(hooks)
        with pytest.raises(CredentialRefused, match="would lock itself out"):
            await call_db_hook(hooks, HookAction.PREPARE, NEW, HOOK_PASSWORD)
        await call_db_hook(hooks, HookAction.PREPARE, NEW, OLD)
        assert await call_db_hook(hooks, HookAction.RETIRE, NEW, OLD) == HookResult()
        assert try_old_and_new(base) == (False, True)


async def count_logins_in_clear(tmp_path: Path, **fields: str) -> tuple[HookResult, int]:
    """Rotate a Redis password over a connection without TLS.

    Return the rotation hook's result, and how many times the hook logged in to test the old or new
    password. Each such login sends a password unencrypted.
    """
    (port,) = find_free_ports(1)
    users = tmp_path / "users.acl"
    users.write_text(f"{USERS[0]}\nuser default on nopass +@all\n")
    with run_redis(f"aclfile {users}", "bind 127.0.0.1", arguments=["--port", str(port)]) as base:
        hooks = write_hook(base, tmp_path, address=f"{SEEMS_REMOTE}:{port}", ca_file="", **fields)
        description = tmp_path / "hooks" / "db.toml"
        description.write_text(description.read_text().partition("\n")[2])  # no password_file
        result = await call_db_hook(hooks, HookAction.PREPARE, NEW, OLD)
        assert (await call_db_hook(hooks, HookAction.RETIRE, NEW, OLD)).checked
        calls = query_redis(base, "INFO", "commandstats").partition("cmdstat_auth:calls=")[2]
        assert try_old_and_new(base) == (False, True)
        return result, int(calls.partition(",")[0] or 0)


@pytest.mark.control("T-113", without="cluster/features/hook_programs/server.py::Server")
async def test_trial_login_sends_password_unencrypted_only_if_configuration_allows_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The rotation hook tests a new password by logging in with it. Without TLS, that login would
    reveal the password to the network, so it is skipped unless `cleartext_check = "allow"` is set.
    """
    result, logins = await count_logins_in_clear(tmp_path)
    assert result.checked is False
    assert logins == 0
    assert 'cleartext_check = "allow"' in result.not_checked_reason
    assert await count_logins_in_clear(tmp_path, cleartext_check="allow") == (HookResult(), 3)
    monkeypatch.setattr(Server, "may_send_password", True)
    assert await count_logins_in_clear(tmp_path) == (HookResult(), 3)


async def test_rotation_hook_presents_its_client_certificate_to_redis(tmp_path: Path) -> None:
    authority = Authority()
    chain, key = authority.issue(tmp_path, "server", server=True)
    client, client_key = authority.issue(tmp_path, "client", server=False)
    (port,) = find_free_ports(1)
    named = {"address": f"127.0.0.1:{port}", "ca_file": str(authority.write(tmp_path))}
    tls = (f"tls-port {port}", f"tls-cert-file {chain}", f"tls-key-file {key}")
    with run_redis(*tls, "bind 127.0.0.1", f"tls-ca-cert-file {named['ca_file']}") as base:
        add_users(base)
        with pytest.raises(HookFailed, match="set certificate_file and key_file"):
            await run_hook_test(write_hook(base, tmp_path, **named))
        hooks = write_hook(
            base, tmp_path, **named, certificate_file=str(client), key_file=str(client_key)
        )
        assert await call_db_hook(hooks, HookAction.PREPARE, NEW, OLD) == HookResult()
        assert try_old_and_new(base) == (True, True)
