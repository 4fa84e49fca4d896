"""Tests the hook that rotates MariaDB passwords, against a real server that logs all statements."""

import re
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from strongroom.cluster.features.hook_programs import mariadb as mariadb_hook
from strongroom.cluster.features.hook_programs import mariadb_client
from strongroom.cluster.features.hook_programs.server import read_server
from strongroom.cluster.hook.contract import CredentialRefused, HookAction, HookResult
from strongroom.cluster.hook.directory import load_description
from strongroom.cluster.hook.hooks import Hooks
from strongroom.cluster.protocol.errors import HookFailed
from tests.harness.network.ports import find_free_ports
from tests.harness.servers.database import (
    ACCENTED,
    HOOK_PASSWORD,
    NO_PASSWORDS,
    SEEMS_REMOTE,
    call_db_hook,
    mariadb_admits,
    restart_database,
    run_hook_test,
    run_mariadb,
    write_hook_config,
)
from tests.harness.servers.hook_endpoint import Authority

OLD, NEW = "canary-old' OR 1", "canary-new"
GENERATED = "g" * 32
READ_RIGHT = "GRANT SELECT ON mysql.global_priv TO strongroom@localhost"


@pytest.fixture(scope="module")
def port() -> int:
    return find_free_ports(1)[0]


@pytest.fixture(scope="module")
def certificates() -> Iterator[Path]:
    """A directory of TLS certificates that MariaDB's system user can read."""
    with tempfile.TemporaryDirectory() as name:
        directory, authority = Path(name), Authority()
        directory.chmod(0o755)
        authority.write(directory)
        authority.issue(directory, "client", server=False)
        issuing = Authority("issuing", parent=authority)
        issuing.write_der(directory)
        issuing.issue(directory, "server", server=True)[1].chmod(0o644)
        yield directory


@pytest.fixture(scope="module")
def running(port: int, certificates: Path) -> Iterator[Path]:
    files = {"ca": "ca.crt", "cert": "server.crt", "key": "server.key"}
    tls = [f"--ssl-{option}={certificates / name}" for option, name in files.items()]
    with run_mariadb(*tls, port=port) as base:
        yield base


@pytest.fixture
def server(running: Path) -> Path:
    """Reset the accounts of the running MariaDB server, and return its directory.

    Tests rotate the password of the account `web`. The rotation hook logs in as `strongroom`, which
    has only the CREATE USER privilege.
    """
    password = HOOK_PASSWORD.replace("\\", "\\\\").replace("'", "''")
    run_as_root(
        running,
        f"CREATE OR REPLACE USER strongroom@localhost IDENTIFIED BY '{password}'",
        "GRANT CREATE USER ON *.* TO strongroom@localhost",
        "CREATE OR REPLACE USER web@localhost IDENTIFIED BY 'first'",
        "DROP USER IF EXISTS web@'%', web@'192.0.2.1'",
    )
    return running


def run_as_root(server: Path, *statements: str) -> None:
    assert mariadb_admits(server, "root", "", ";".join(statements))


def query_as_root(server: Path, statement: str) -> str:
    client = ["mariadb", "--no-defaults", "-NBr", f"--socket={server}/socket", "-uroot"]
    return subprocess.check_output([*client, "-e", statement], text=True)


@contextmanager
def install_plugin(server: Path, name: str) -> Iterator[None]:
    run_as_root(server, f"INSTALL SONAME '{name}'")
    try:
        yield
    finally:
        run_as_root(server, f"UNINSTALL SONAME '{name}'")


def write_hook(server: Path, tmp_path: Path, **fields: str) -> Hooks:
    content = {
        "type": "mariadb",
        "address": f"{server}/socket",
        "user": "strongroom",
        "account": "web@localhost",
        **fields,
    }
    return write_hook_config(tmp_path / "hooks", **content)


def try_old_and_new(server: Path) -> tuple[bool, bool]:
    return mariadb_admits(server, "web", OLD), mariadb_admits(server, "web", NEW)


async def test_mariadb_accepts_old_and_new_password_until_one_is_revoked(
    server: Path, tmp_path: Path
) -> None:
    run_as_root(server, READ_RIGHT)
    hooks = write_hook(server, tmp_path)
    for action in (HookAction.PREPARE, HookAction.PREPARE, HookAction.CONFIRM):
        await call_db_hook(hooks, action, NEW, OLD)
        assert try_old_and_new(server) == (True, True)
    for _ in range(2):
        await call_db_hook(hooks, HookAction.RETIRE, NEW, OLD)
        assert try_old_and_new(server) == (False, True)
    for _ in range(2):
        await call_db_hook(hooks, HookAction.ROLLBACK, NEW, OLD)
        assert try_old_and_new(server) == (True, False)
    assert "IDENTIFIED VIA" in (server / "log").read_text()
    assert "canary" not in (server / "log").read_text()


@pytest.mark.parametrize("reads_rules", ["from the table", "by a login", "never"])
async def test_rotation_away_from_a_revoked_password_does_not_add_it_again(
    server: Path, tmp_path: Path, reads_rules: str
) -> None:
    hooks = write_hook(server, tmp_path)
    if reads_rules == "from the table":
        run_as_root(server, READ_RIGHT)
        await run_hook_test(hooks, OLD)
    assert try_old_and_new(server) == (False, False)
    for action in (HookAction.PREPARE, HookAction.CONFIRM, HookAction.RETIRE):
        if reads_rules == "never":  # the hook has no client certificate, so its logins fail
            run_as_root(server, "ALTER USER web@localhost REQUIRE X509")
        result = await call_db_hook(
            hooks,
            action,
            NEW,
            OLD,
            active=["first"],
            is_old_revoked=True,
            is_urgent=reads_rules == "never",
        )
        run_as_root(server, "ALTER USER web@localhost REQUIRE NONE")
        assert result.checked == (reads_rules != "never")
        assert try_old_and_new(server) == (False, True)
        assert mariadb_admits(server, "web", "first")


async def test_hook_test_command_reports_wrong_settings_without_changing_mariadb(
    server: Path, tmp_path: Path
) -> None:
    await write_hook(server, tmp_path).test("db", "a" * 26, "")
    assert mariadb_admits(server, "web", "first")
    assert not mariadb_admits(
        server, "root", "", "SHOW GRANTS FOR 'strongroom-aaaaaaaaaaaa'@localhost"
    )
    for field, value, problem in (
        ("account", "nobody", "there is no account nobody"),
        ("user", "missing", "refused the connection: ERROR 1045 .*Access denied"),
        ("address", f"{tmp_path}/none", "refused the connection: ERROR 2002"),
    ):
        with pytest.raises(HookFailed, match=problem):
            await write_hook(server, tmp_path, **{field: value}).test("db", "a" * 26, "")
    assert mariadb_admits(server, "root", "", "REVOKE CREATE USER ON *.* FROM strongroom@localhost")
    with pytest.raises(HookFailed, match="user strongroom needs the right CREATE USER"):
        await write_hook(server, tmp_path).test("db", "a" * 26, "")


async def assert_refused(hooks: Hooks, current: str, reason: str) -> None:
    """Assert that the MariaDB rotation hook refuses to replace the password `current`.

    Both a trial run and a real attempt must fail with a message that matches `reason`. Rolling back
    the failed attempt must succeed.
    """
    with pytest.raises(HookFailed, match=reason):
        await run_hook_test(hooks, current)
    with pytest.raises(CredentialRefused, match=reason):
        await call_db_hook(hooks, HookAction.PREPARE, NEW, current)
    await call_db_hook(hooks, HookAction.ROLLBACK, NEW, current)


async def test_hook_reports_but_keeps_a_mariadb_password_that_strongroom_does_not_manage(
    server: Path, tmp_path: Path
) -> None:
    """A MariaDB account can have several passwords, including one that was set before Strongroom
    managed it. That password stays valid after a rotation, so the operator must be told how to
    remove it.
    """
    hooks = write_hook(server, tmp_path)
    await assert_refused(hooks, GENERATED, "GRANT SELECT ON mysql.global_priv TO 'strongroom'@")
    run_as_root(server, READ_RIGHT)
    assert await call_db_hook(hooks, HookAction.PREPARE, NEW, GENERATED) == HookResult()
    restart_database(server)
    result = await call_db_hook(hooks, HookAction.RETIRE, NEW, GENERATED)
    (other,) = result.other_passwords
    assert "rule 2 of 2 in `SHOW CREATE USER 'web'@'localhost'`" in other
    assert result.checked is True
    assert result.open_sessions == 0
    logins = [mariadb_admits(server, "web", password) for password in ("first", GENERATED, NEW)]
    assert logins == [True, False, True]

    assert "without this rule, and with ALTER in place of CREATE" in other
    shown = query_as_root(server, other.split("`")[1])
    run_as_root(server, re.sub(r" OR \w+ USING \S+", "", shown).replace("CREATE", "ALTER"))
    assert [mariadb_admits(server, "web", password) for password in ("first", NEW)] == [False, True]


async def test_revoking_one_password_keeps_all_other_ways_to_log_in_to_the_account(
    server: Path, tmp_path: Path
) -> None:
    rules = "unix_socket OR mysql_native_password USING PASSWORD('first')"
    run_as_root(server, f"ALTER USER web@localhost IDENTIFIED VIA {rules}")
    hooks = write_hook(server, tmp_path)
    await call_db_hook(hooks, HookAction.PREPARE, OLD, "first")
    await call_db_hook(hooks, HookAction.PREPARE, NEW, OLD, active=["first"])
    result = await call_db_hook(hooks, HookAction.RETIRE, NEW, "first", active=[OLD])
    assert result == HookResult(open_sessions=0)
    assert mariadb_admits(server, "web", "first") is False
    assert try_old_and_new(server) == (True, True)
    assert list_rules(server, OLD, NEW) == [NEW, OLD, "unix_socket"]


def list_rules(server: Path, *passwords: str) -> list[str]:
    """Return the account's rules in the server's order, with `passwords` in place of their hashes.

    PyMySQL and Connector/Python reach only the first two rules, whatever their plugins.
    """
    shown = query_as_root(server, "SHOW CREATE USER web@localhost")
    for password in passwords:
        stored = query_as_root(server, f"SELECT PASSWORD(x'{password.encode().hex()}')").strip()
        shown = shown.replace(f"mysql_native_password USING '{stored}'", password)
        shown = shown.replace(f"BY PASSWORD '{stored}'", f"VIA {password}")
    return re.split(r" OR (?!1)", shown.strip().partition(" VIA ")[2])


async def test_new_password_and_the_one_in_use_are_the_first_two_rules(
    server: Path, tmp_path: Path
) -> None:
    run_as_root(server, READ_RIGHT)
    hooks, known = write_hook(server, tmp_path), ("first", GENERATED, "second", "third", "fourth")
    # The clients use `first`, not the generated version 1.
    for _ in range(2):
        await call_db_hook(hooks, HookAction.PREPARE, "second", GENERATED)
        assert list_rules(server, *known) == ["second", "first", GENERATED]
    await call_db_hook(hooks, HookAction.RETIRE, "second", GENERATED)
    await call_db_hook(hooks, HookAction.PREPARE, "third", "second")
    assert list_rules(server, *known) == ["third", "second", "first"]
    # Both fail, and `second` is the last that worked.
    await call_db_hook(hooks, HookAction.PREPARE, "fourth", "third", active=["second"])
    assert list_rules(server, *known) == ["fourth", "third", "second", "first"]
    await call_db_hook(hooks, HookAction.ROLLBACK, "fourth", "second")
    assert list_rules(server, *known) == ["second", "third", "first"]


async def test_password_with_an_accent_is_restored_and_revoked(
    server: Path, tmp_path: Path
) -> None:
    hooks = write_hook(server, tmp_path)
    await call_db_hook(hooks, HookAction.PREPARE, ACCENTED, "first")
    assert (await run_hook_test(hooks, ACCENTED)).checked
    for action, is_valid in ((HookAction.ROLLBACK, True), (HookAction.RETIRE, False)):
        await call_db_hook(hooks, HookAction.PREPARE, NEW, ACCENTED)
        assert (await call_db_hook(hooks, action, NEW, ACCENTED)).checked
        assert mariadb_admits(server, "web", ACCENTED) is is_valid
        assert mariadb_admits(server, "web", NEW) is not is_valid


@pytest.mark.parametrize("value", NO_PASSWORDS, ids=["lines", "latin-1"])
async def test_value_that_is_no_password_is_replaced_only_by_an_urgent_rotation(
    server: Path, tmp_path: Path, value: str
) -> None:
    raw = value.encode(errors="surrogateescape").hex()
    run_as_root(server, READ_RIGHT)
    stored = query_as_root(server, f"SELECT PASSWORD(x'{raw}')").strip()
    run_as_root(server, f"ALTER USER web@localhost IDENTIFIED BY PASSWORD '{stored}'")
    hooks = write_hook(server, tmp_path)
    await assert_refused(hooks, value, "could not restore")
    assert [mariadb_admits(server, "web", password) for password in (value, NEW)] == [True, False]
    for action in (HookAction.PREPARE, HookAction.RETIRE):
        await call_db_hook(hooks, action, NEW, value, is_urgent=True)
    assert [mariadb_admits(server, "web", password) for password in (value, NEW)] == [False, True]


async def test_hook_test_lists_other_passwords_only_beside_the_current_one(
    server: Path, tmp_path: Path
) -> None:
    run_as_root(server, READ_RIGHT)
    hooks = write_hook(server, tmp_path)
    assert (await run_hook_test(hooks, "first")).other_passwords == ()
    assert (await run_hook_test(hooks, NEW)).other_passwords is None
    await call_db_hook(hooks, HookAction.PREPARE, NEW, "first")
    (other,) = (await run_hook_test(hooks, NEW)).other_passwords
    assert "rule 2 of 2" in other


async def test_rotation_is_refused_if_user_has_same_password_for_another_host(
    server: Path, tmp_path: Path
) -> None:
    run_as_root(server, "CREATE USER web@'%' IDENTIFIED BY 'first'")
    await assert_refused(
        write_hook(server, tmp_path, account="web"), "first", "clients at web@localhost"
    )
    # An entry that the manager's own login does not reach.
    run_as_root(server, "RENAME USER web@'%' TO web@'192.0.2.1'", READ_RIGHT)
    await assert_refused(write_hook(server, tmp_path), "first", "clients at web@192.0.2.1")
    assert mariadb_admits(server, "web", "first") is True
    assert try_old_and_new(server) == (False, False)


async def test_trial_login_is_skipped_if_account_may_not_connect_from_the_manager_host(
    server: Path, tmp_path: Path
) -> None:
    run_as_root(server, "RENAME USER web@localhost TO web@'192.0.2.1'")
    hooks = write_hook(server, tmp_path, account="web@192.0.2.1")
    before = query_as_root(server, "SHOW CREATE USER web@'192.0.2.1'")
    await assert_refused(hooks, OLD, "GRANT SELECT ON mysql.global_priv")  # it would drop `first`
    assert query_as_root(server, "SHOW CREATE USER web@'192.0.2.1'") == before
    run_as_root(server, READ_RIGHT)
    for action in (HookAction.PREPARE, HookAction.RETIRE):
        result = await call_db_hook(hooks, action, NEW, "first")
        assert not result.checked
        assert "this manager cannot log in as the account" in result.not_checked_reason
    run_as_root(server, "RENAME USER web@'192.0.2.1' TO web@localhost")
    assert mariadb_admits(server, "web", "first") is False
    assert mariadb_admits(server, "web", NEW)


async def test_account_with_unsupported_authentication_plugin_is_not_rotated(
    server: Path, tmp_path: Path
) -> None:
    with install_plugin(server, "auth_ed25519"):
        run_as_root(server, "ALTER USER web@localhost IDENTIFIED VIA ed25519 USING PASSWORD('ed')")
        await assert_refused(
            write_hook(server, tmp_path), "ed", "account web@localhost authenticates by"
        )
        await assert_refused(write_hook(server, tmp_path), "unknown", "cannot see whether account")
        assert mariadb_admits(server, "web", "ed")


async def test_password_policy_error_says_which_setting_would_allow_the_rotation(
    server: Path, tmp_path: Path
) -> None:
    hooks = write_hook(server, tmp_path)
    with install_plugin(server, "simple_password_check"):
        await assert_refused(hooks, "first", "simple_password_check .* strict_password_validation")
        run_as_root(server, "SET GLOBAL strict_password_validation = OFF")
        assert await run_hook_test(hooks, "first") == HookResult()
        assert await call_db_hook(hooks, HookAction.PREPARE, NEW, "first") == HookResult()
        run_as_root(server, "SET GLOBAL strict_password_validation = ON")


async def test_rotation_hook_refuses_a_locked_account_and_the_account_it_logs_in_with(
    server: Path, tmp_path: Path
) -> None:
    own = write_hook(server, tmp_path, account="strongroom@localhost")
    await assert_refused(own, HOOK_PASSWORD, "would lock itself out")
    run_as_root(server, "ALTER USER web@localhost ACCOUNT LOCK")
    await assert_refused(write_hook(server, tmp_path), "first", "is locked")


@pytest.mark.threat("T-113")
async def test_auth_plugin_that_sends_cleartext_passwords_is_not_loaded_without_tls(
    server: Path, port: int, tmp_path: Path
) -> None:
    remote = {"address": f"{SEEMS_REMOTE}:{port}", "ca_file": ""}
    hooks = write_hook(server, tmp_path, **remote)
    assert await call_db_hook(hooks, HookAction.PREPARE, NEW, "first") == HookResult()
    with install_plugin(server, "auth_pam_v1"):
        run_as_root(server, "ALTER USER web@localhost IDENTIFIED VIA pam")
        description = tmp_path / "hooks" / "db.toml"
        described = read_server(load_description(description))
        login = await mariadb_client.log_in(described, NEW, "", 60)
        assert "Plugin dialog could not be loaded" in login.reason


async def test_rotation_hook_presents_its_client_certificate_to_mariadb(
    server: Path, port: int, certificates: Path, tmp_path: Path
) -> None:
    run_as_root(server, "ALTER USER strongroom@localhost, web@localhost REQUIRE X509")
    tls = {"address": f"127.0.0.1:{port}", "ca_file": f"{certificates}/ca.crt"}
    with pytest.raises(HookFailed, match="Access denied"):
        await run_hook_test(write_hook(server, tmp_path, **tls))
    tls |= {
        "certificate_file": f"{certificates}/client.crt",
        "key_file": f"{certificates}/client.key",
    }
    assert (
        await call_db_hook(write_hook(server, tmp_path, **tls), HookAction.PREPARE, NEW, "first")
        == HookResult()
    )


async def test_server_certificate_can_be_verified_with_only_the_intermediate_ca(
    server, port, certificates, tmp_path
):
    tls = {"address": f"127.0.0.1:{port}", "ca_file": f"{certificates}/ca.cer"}
    await call_db_hook(write_hook(server, tmp_path, **tls), HookAction.PREPARE, NEW, "first")
    assert try_old_and_new(server) == (False, True)
    tls["ca_file"] = str(Authority("issuing", parent=Authority()).write_der(tmp_path))
    with pytest.raises(HookFailed, match="certificate"):
        await run_hook_test(write_hook(server, tmp_path, **tls))


async def test_mysql_server_is_refused_as_unsupported(
    server: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The rotation hook supports only MariaDB. Debian has no MySQL server to test against, so the
    test makes the hook query an unknown server variable. That query fails on MariaDB as the real
    query would on MySQL.
    """
    settings = mariadb_hook._SETTINGS.replace("max_password_errors", "no_such_variable")
    monkeypatch.setattr(mariadb_hook, "_SETTINGS", settings)
    hooks = write_hook(server, tmp_path)
    with pytest.raises(HookFailed, match="MySQL has no built-in hook"):
        await run_hook_test(hooks)
    with pytest.raises(CredentialRefused, match="MySQL has no built-in hook"):
        await call_db_hook(hooks, HookAction.PREPARE, NEW, OLD)
    assert not (await call_db_hook(hooks, HookAction.ROLLBACK, NEW, OLD)).checked
    with pytest.raises(HookFailed):
        await call_db_hook(hooks, HookAction.RETIRE, NEW, OLD)
