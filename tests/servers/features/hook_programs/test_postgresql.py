"""Tests the hooks that rotate PostgreSQL passwords, on a real server that logs all statements."""

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from strongroom.cluster.hook.contract import CredentialRefused, HookAction, HookResult, SqlMissing
from strongroom.cluster.hook.hooks import Hooks
from strongroom.cluster.protocol.errors import HookFailed
from tests.harness.servers.database import (
    ACCENTED,
    HOOK_PASSWORD,
    NO_PASSWORDS,
    SEEMS_REMOTE,
    call_db_hook,
    run_hook_test,
    write_hook_config,
)
from tests.harness.servers.hook_endpoint import Authority
from tests.harness.servers.postgresql import PostgreSQL, copy_newest_programs, run_postgresql

OLD, NEW = "aaaaaaaa-canary-old-0123456789", "BBBB_bb-" + "canary-new-0123456789-_"
INJECTED = "x'; ALTER ROLE red SUPERUSER; --"
ACCEPTED = (HookAction.PREPARE, HookAction.PREPARE, HookAction.CONFIRM)


@pytest.fixture(scope="module")
def running() -> Iterator[PostgreSQL]:
    with run_postgresql(log_connections="on") as server:
        yield server


@pytest.fixture(scope="module")
def running_newest() -> Iterator[PostgreSQL]:
    with copy_newest_programs() as programs, run_postgresql(programs) as server:
        yield server


@pytest.fixture
def server(running: PostgreSQL) -> PostgreSQL:
    return reset_roles(running)


@pytest.fixture(params=["running", "running_newest"])
def either_release(request: pytest.FixtureRequest) -> PostgreSQL:
    return reset_roles(request.getfixturevalue(request.param))


def reset_roles(running: PostgreSQL) -> PostgreSQL:
    """Reset the roles of the running PostgreSQL server, and return the server.

    The role `web` belongs to the application. The rotation hook logs in as `strongroom`, which may
    create roles but is not a superuser.
    """
    running.set_hba()
    running.query("DROP DATABASE IF EXISTS app")
    roles = running.query(
        "SELECT quote_ident(rolname) FROM pg_roles WHERE rolname !~ '^(pg_|admin)' "
        "ORDER BY oid DESC"
    )
    password = HOOK_PASSWORD.replace("'", "''")
    running.query(
        "".join(f"DROP OWNED BY {role}; DROP ROLE {role};" for role in roles.split())
        + f"CREATE ROLE strongroom LOGIN CREATEROLE PASSWORD '{password}';"
        "CREATE ROLE web LOGIN PASSWORD 'first';"
        "GRANT web TO strongroom WITH ADMIN OPTION;"
        "CREATE ROLE red LOGIN"
    )
    return running


def write_hook(server: PostgreSQL, tmp_path: Path, **fields: str) -> Hooks:
    content = {
        "type": "postgresql",
        "address": server.socket,
        "user": "strongroom",
        "account": "web",
        **fields,
    }
    return write_hook_config(tmp_path / "hooks", **content)


def can_log_in(server: PostgreSQL, value: str) -> bool:
    """Return whether PostgreSQL accepts a login with the secret `value`.

    The first 8 characters of `value` are the suffix of the role's name, and the rest is the
    password.
    """
    return server.admits(f"web_{value[:8]}", value[8:])


async def test_each_secret_version_has_its_own_postgresql_role_until_the_version_is_revoked(
    server: PostgreSQL, tmp_path: Path
) -> None:
    hooks = write_hook(server, tmp_path)
    await call_db_hook(hooks, HookAction.PREPARE, OLD, "typed by hand")
    for action in ACCEPTED:
        await call_db_hook(hooks, action, NEW, OLD)
        assert can_log_in(server, OLD)
        assert can_log_in(server, NEW)
    for _ in range(2):
        await call_db_hook(hooks, HookAction.RETIRE, NEW, OLD)
        assert can_log_in(server, OLD) is False
        assert can_log_in(server, NEW) is True
    login = {"user": f"web_{NEW[:8]}", "password": NEW[8:]}
    assert server.query("SELECT current_user", **login) == "web"
    for _ in range(2):
        await call_db_hook(hooks, HookAction.ROLLBACK, NEW, OLD)
        assert not can_log_in(server, NEW)
    assert server.query("SELECT rolname FROM pg_roles WHERE rolname LIKE 'web_%'") == ""


async def test_revoking_a_version_does_not_drop_an_unrelated_role_with_a_matching_name(
    server: PostgreSQL, tmp_path: Path
) -> None:
    """Each secret version has a PostgreSQL role whose name ends with the first characters of the
    secret value. A manually chosen value could thus yield the name of an unrelated role.
    """
    server.query("CREATE ROLE web_archiver LOGIN PASSWORD 'theirs'")
    server.query("CREATE ROLE web_disabled LOGIN VALID UNTIL '-infinity'")
    await call_db_hook(
        write_hook(server, tmp_path), HookAction.RETIRE, NEW, "archiver-0123456789-0123456789"
    )
    assert server.admits("web_archiver", "theirs")
    assert server.query("SELECT count(*) FROM pg_roles WHERE rolname = 'web_disabled'") == "1"


async def test_open_database_session_survives_revocation_of_its_password(
    server: PostgreSQL, tmp_path: Path
) -> None:
    """Each password has its own PostgreSQL role, and dropping that role would break the
    application's open connections. So revocation only blocks new logins, and a later rotation drops
    the role once it is unused.
    """
    hooks = write_hook(server, tmp_path)
    await call_db_hook(hooks, HookAction.PREPARE, OLD, "-")
    with server.session(f"web_{OLD[:8]}", OLD[8:]) as ask:
        result = await call_db_hook(hooks, HookAction.RETIRE, NEW, OLD)
        assert result.checked is True
        assert result.open_sessions == 1
        assert not can_log_in(server, OLD)
        assert ask("SELECT session_user") == f"web_{OLD[:8]}"
    await call_db_hook(hooks, HookAction.RETIRE, NEW, OLD)
    assert server.query("SELECT rolname FROM pg_roles WHERE rolname LIKE 'web_%'") == ""


async def test_rollback_restores_old_password_if_all_secret_versions_share_one_postgresql_role(
    server: PostgreSQL, tmp_path: Path
) -> None:
    hooks = write_hook(server, tmp_path, type="postgresql-one-role")
    for action in (*ACCEPTED, HookAction.RETIRE):
        await call_db_hook(hooks, action, "second", "first\n")
        assert server.admits("web", "first") is False
        assert server.admits("web", "second") is True
    await call_db_hook(hooks, HookAction.ROLLBACK, "second", "first\n")
    assert server.admits("web", "first") is True
    assert server.admits("web", "second") is False


@pytest.mark.parametrize("kind", ["postgresql", "postgresql-one-role"])
async def test_postgresql_server_log_contains_no_password(
    server: PostgreSQL, tmp_path: Path, kind: str
):
    """PostgreSQL logs the SQL statements that change a password, and logs a statement again if it
    fails. Either entry could leak the password, so the test makes both successful and failing
    changes.
    """
    hooks = write_hook(server, tmp_path, type=kind)
    for action in (*ACCEPTED, HookAction.RETIRE, HookAction.ROLLBACK):
        await call_db_hook(hooks, action, NEW, OLD)
    server.query("DROP ROLE web")
    with pytest.raises(HookFailed, match="there is no role web"):
        await call_db_hook(hooks, HookAction.PREPARE, NEW, OLD)
    assert "ALTER ROLE" in server.log
    assert "canary" not in server.log


@pytest.mark.threat("T-68")
async def test_password_cannot_inject_sql_or_psql_commands(
    server: PostgreSQL, tmp_path: Path
) -> None:
    hooks = write_hook(server, tmp_path, type="postgresql-one-role")
    await call_db_hook(hooks, HookAction.ROLLBACK, "second", INJECTED)
    assert server.admits("web", INJECTED)
    lines = f"x\n\\! touch {tmp_path}/owned\n"
    for action in (HookAction.PREPARE, HookAction.RETIRE, HookAction.ROLLBACK):
        await call_db_hook(hooks, action, "second", lines, is_urgent=True)
    assert not (tmp_path / "owned").exists()
    with pytest.raises(HookFailed, match="names no role"):
        await call_db_hook(write_hook(server, tmp_path), HookAction.PREPARE, INJECTED, "first")
    assert server.query("SELECT rolname FROM pg_roles WHERE rolsuper") == "admin"


@pytest.mark.parametrize("kind", ["postgresql", "postgresql-one-role"])
async def test_hook_test_command_reports_wrong_settings_without_changing_postgresql(
    server: PostgreSQL, tmp_path: Path, kind: str
) -> None:
    state = "SELECT rolname, rolpassword, rolvaliduntil FROM pg_authid ORDER BY 1"
    before = server.query(state)
    await write_hook(server, tmp_path, type=kind).test("db", "a" * 26, "")
    assert server.query(state) == before
    for field, value, problem in (
        ("account", "nobody", "there is no role nobody"),
        ("user", "missing", "refused the connection.*password authentication failed"),
        ("address", f"{tmp_path}/none", "refused the connection.*No such file"),
    ):
        with pytest.raises(HookFailed, match=problem):
            await write_hook(server, tmp_path, type=kind, **{field: value}).test("db", "a" * 26, "")
    server.query("ALTER ROLE strongroom NOCREATEROLE; REVOKE web FROM strongroom")
    with pytest.raises(HookFailed, match="user strongroom lacks a right"):
        await write_hook(server, tmp_path, type=kind).test("db", "a" * 26, "")


async def test_rotation_hook_refuses_a_secret_that_it_is_not_configured_for(
    server: PostgreSQL, tmp_path: Path
) -> None:
    with pytest.raises(HookFailed, match="is for secret 'db-password' only"):
        await call_db_hook(
            write_hook(server, tmp_path), HookAction.PREPARE, NEW, OLD, secret="other"
        )


def list_version_roles(server: PostgreSQL) -> list[str]:
    return server.query("SELECT rolname FROM pg_roles WHERE rolname LIKE 'web_%'").split()


@pytest.mark.parametrize("has_version", [False, True])
async def test_rotation_is_refused_if_pg_hba_would_reject_new_role(
    server: PostgreSQL, tmp_path: Path, has_version: bool
) -> None:
    """pg_hba.conf may let the new role into the `postgres` database but not into the application's
    database. So a trial login to `postgres` alone is not enough.
    """
    server.query("CREATE DATABASE app OWNER web")
    hooks = write_hook(server, tmp_path)
    if has_version:
        assert await call_db_hook(hooks, HookAction.PREPARE, OLD, "-") == HookResult()
    by_name = f"web_{OLD[:8]}" if has_version else "web"
    server.set_hba("local postgres all scram-sha-256", f"local app {by_name} scram-sha-256")
    with pytest.raises(HookFailed, match=r"pg_hba.conf must admit .* as \+web"):
        await run_hook_test(hooks, OLD)
    for _attempt in range(2):
        with pytest.raises(CredentialRefused, match=r"no pg_hba\.conf entry") as refused:
            await call_db_hook(hooks, HookAction.PREPARE, NEW, OLD)
    assert NEW[:8] not in refused.value.message
    await call_db_hook(hooks, HookAction.ROLLBACK, NEW, OLD)
    assert list_version_roles(server) == ([by_name] if has_version else [])


@pytest.mark.parametrize(
    ("method", "reason"),
    [("reject", "cannot log in as the account"), ("trust", "without a password")],
)
async def test_password_is_reported_as_unverified_if_pg_hba_method_is_trust_or_reject(
    server: PostgreSQL, tmp_path: Path, method: str, reason: str
) -> None:
    server.set_hba("local all strongroom scram-sha-256", f"local all all {method}")
    hooks = write_hook(server, tmp_path, type="postgresql-one-role")
    for action in (HookAction.PREPARE, HookAction.RETIRE):
        result = await call_db_hook(hooks, action, "second", "first")
        assert not result.checked
        assert reason in result.not_checked_reason
    server.set_hba()
    assert server.admits("web", "second")


async def test_hook_that_creates_a_role_per_password_refuses_to_rotate_a_manually_set_password(
    server: PostgreSQL, tmp_path: Path
) -> None:
    hooks = write_hook(server, tmp_path)
    with pytest.raises(HookFailed, match="version 1 is an ordinary password"):
        await run_hook_test(hooks, "first")
    server.query(f"ALTER ROLE web PASSWORD '{OLD[::-1]}'")  # it looks like a generated one
    with pytest.raises(CredentialRefused, match="version 1 is an ordinary password"):
        await call_db_hook(hooks, HookAction.PREPARE, NEW, OLD[::-1])
    assert list_version_roles(server) == []
    with pytest.raises(HookFailed, match='ALTER ROLE "web" PASSWORD NULL'):
        await call_db_hook(hooks, HookAction.RETIRE, NEW, OLD[::-1])


async def test_hook_reports_working_postgresql_passwords_that_strongroom_does_not_manage(
    server: PostgreSQL, tmp_path: Path
) -> None:
    hooks, lost, pinned = write_hook(server, tmp_path), "l" * 32, "p" * 32
    for value in (lost, pinned, OLD, NEW):
        await call_db_hook(hooks, HookAction.PREPARE, value, "-")
    server.stop()
    with pytest.raises(HookFailed, match="refused the connection"):
        await call_db_hook(hooks, HookAction.RETIRE, NEW, OLD, active=[pinned])
    server.start()
    result = await call_db_hook(hooks, HookAction.RETIRE, NEW, OLD, active=[pinned])
    assert can_log_in(server, lost) is True
    assert server.admits("web", "first") is True
    assert "only after every client logs in with a version's role" in result.other_passwords[-1]
    for other in result.other_passwords:
        server.query(other.split("`")[1])
    assert can_log_in(server, lost) is False
    assert server.admits("web", "first") is False
    assert [can_log_in(server, value) for value in (pinned, OLD, NEW)] == [True, False, True]
    result = await call_db_hook(hooks, HookAction.RETIRE, NEW, OLD, active=[pinned])
    assert result == HookResult(open_sessions=0)


async def test_role_created_by_a_rotation_copies_the_settings_of_the_application_role(
    server: PostgreSQL, tmp_path: Path
):
    server.query(
        """ALTER ROLE web CONNECTION LIMIT 7;
        ALTER ROLE web SET search_path = '$user', 'Odd, "name''s', public;
        ALTER ROLE web SET statement_timeout = '9s';
        ALTER ROLE web SET datestyle = 'SQL, DMY';
        ALTER ROLE web SET log_min_duration_statement = 50;
        ALTER ROLE web IN DATABASE postgres SET timezone = 'Asia/Tokyo'"""
    )
    hooks = write_hook(server, tmp_path)
    with pytest.raises(HookFailed, match="log_min_duration_statement") as refused:
        await run_hook_test(hooks)
    server.query(refused.value.message.split("`")[1])
    await call_db_hook(hooks, HookAction.PREPARE, NEW, "-")
    show = (
        "SELECT name, setting FROM pg_settings WHERE source LIKE '%user' UNION SELECT 'limit', "
        "rolconnlimit::text FROM pg_roles WHERE rolname = session_user ORDER BY 1"
    )
    expected = server.query(show, user="web", password="first")
    assert len(expected.splitlines()) == 6
    assert server.query(show, user=f"web_{NEW[:8]}", password=NEW[8:]) == expected


async def test_rotation_of_an_expired_role_is_refused_and_leaves_its_password_unchanged(
    server: PostgreSQL, tmp_path: Path
) -> None:
    server.query("ALTER ROLE web VALID UNTIL '2001-01-01'")
    hooks = write_hook(server, tmp_path, type="postgresql-one-role")
    with pytest.raises(HookFailed, match="role web has expired"):
        await run_hook_test(hooks)
    with pytest.raises(CredentialRefused, match="role web has expired") as refused:
        await call_db_hook(hooks, HookAction.PREPARE, NEW, OLD)
    await call_db_hook(hooks, HookAction.ROLLBACK, NEW, OLD)
    server.query(refused.value.message.split("`")[1])
    assert server.admits("web", "first")
    with pytest.raises(HookFailed, match="version 1 is still the one password of role web"):
        await call_db_hook(hooks, HookAction.RETIRE, NEW, "first")
    with pytest.raises(CredentialRefused, match="password authentication failed"):
        await call_db_hook(hooks, HookAction.CONFIRM, NEW, "first")


@pytest.mark.parametrize(
    ("method", "permission", "is_checked"),
    [("password", "refuse", False), ("password", "allow", True), ("scram-sha-256", "refuse", True)],
)
@pytest.mark.threat("T-113")
async def test_trial_login_sends_password_unencrypted_only_if_configuration_allows_it(
    server: PostgreSQL, tmp_path: Path, method: str, permission: str, is_checked: bool
) -> None:
    server.set_hba(
        "host all strongroom 127.0.0.1/32 scram-sha-256", f"host all all 127.0.0.1/32 {method}"
    )
    remote = {"address": f"{SEEMS_REMOTE}:{server.port}", "ca_file": ""}
    hooks = write_hook(
        server, tmp_path, **remote, type="postgresql-one-role", cleartext_check=permission
    )
    start = len(server.log)
    result = await call_db_hook(hooks, HookAction.PREPARE, "second", "first")
    assert result.checked == is_checked
    assert ('connection authenticated: identity="web"' in server.log[start:]) == is_checked


async def test_hook_and_server_verify_each_others_certificates(
    server: PostgreSQL, tmp_path: Path
) -> None:
    authority, data = Authority(), server.base / "data"
    issuing = Authority("issuing", parent=authority)
    for file in (*issuing.issue(data, "server", server=True), authority.write(data)):
        shutil.chown(file, data.stat().st_uid)
    server.query("ALTER SYSTEM SET ssl_ca_file = 'ca.crt'")
    server.query("ALTER SYSTEM SET ssl = on")
    server.set_hba("hostssl all all 127.0.0.1/32 scram-sha-256 clientcert=verify-ca")
    tls = {"address": f"127.0.0.1:{server.port}", "ca_file": str(authority.write(tmp_path))}
    with pytest.raises(HookFailed, match="requires a valid client certificate"):
        await run_hook_test(write_hook(server, tmp_path, **tls))
    chain, key = authority.issue(tmp_path, "client", server=False)
    tls["ca_file"] = str(issuing.write_der(tmp_path))
    hooks = write_hook(server, tmp_path, **tls, certificate_file=str(chain), key_file=str(key))
    assert (await run_hook_test(hooks)).checked
    Authority("issuing", parent=authority).write_der(tmp_path)
    with pytest.raises(HookFailed, match="certificate verify failed"):
        await run_hook_test(hooks)


@pytest.mark.parametrize(
    "password",
    [
        pytest.param(ACCENTED, id="accent"),
        pytest.param("Se\u0301same", id="combining accent"),
        pytest.param("\ufb01n\u00a0de\u00adsaison\u200b", id="mapped"),
        pytest.param("\u00ad", id="mapped to nothing"),
        pytest.param("e\u0301\U0001f511", id="newer than SASLprep"),
        pytest.param("e\u0301\u0340", id="prohibited before normalisation"),
        pytest.param("\u0627\ufe8e", id="right to left"),
        pytest.param("\u0627e\u0301\u0627", id="both directions"),
    ],
)
async def test_password_outside_ascii_logs_in_after_a_rollback(
    server: PostgreSQL, tmp_path: Path, password: str
) -> None:
    server.query(f"ALTER ROLE web PASSWORD '{password}'")
    hooks = write_hook(server, tmp_path, type="postgresql-one-role")
    await call_db_hook(hooks, HookAction.PREPARE, NEW, password)
    assert not server.admits("web", password)
    await call_db_hook(hooks, HookAction.ROLLBACK, NEW, password)
    assert server.admits("web", password)


@pytest.mark.parametrize("value", NO_PASSWORDS, ids=["lines", "latin-1"])
async def test_value_that_is_no_password_is_replaced_only_by_an_urgent_rotation(
    server: PostgreSQL, tmp_path: Path, value: str
) -> None:
    hooks = write_hook(server, tmp_path, type="postgresql-one-role")
    with pytest.raises(HookFailed, match="could not restore"):
        await run_hook_test(hooks, value)
    with pytest.raises(CredentialRefused, match="could not restore"):
        await call_db_hook(hooks, HookAction.PREPARE, NEW, value)
    await call_db_hook(hooks, HookAction.ROLLBACK, NEW, value)
    assert server.admits("web", "first")
    for action in (HookAction.PREPARE, HookAction.RETIRE):
        await call_db_hook(hooks, action, NEW, value, is_urgent=True)
    assert server.admits("web", NEW)


async def test_refused_current_password_stops_neither_test_nor_rotation(
    server: PostgreSQL, tmp_path: Path
) -> None:
    hooks = write_hook(server, tmp_path, type="postgresql-one-role")
    assert not (await run_hook_test(hooks, "outdated")).checked
    await call_db_hook(hooks, HookAction.PREPARE, NEW, "outdated")
    assert server.admits("web", NEW)


async def find_missing_sql(hooks: Hooks, current: str | None = None) -> tuple[str, ...]:
    with pytest.raises(SqlMissing) as missing:
        await run_hook_test(hooks, current)
    return missing.value.statements


async def test_rotation_is_refused_without_the_right_to_revoke_the_current_role(
    running_newest: PostgreSQL, tmp_path: Path
) -> None:
    server = reset_roles(running_newest)
    hooks = write_hook(server, tmp_path)
    await call_db_hook(hooks, HookAction.PREPARE, OLD, "-")
    # As pg_upgrade leaves a role that the hook created in PostgreSQL 15.
    server.query(f"REVOKE web_{OLD[:8]} FROM strongroom")
    statements = await find_missing_sql(hooks, OLD)
    with pytest.raises(CredentialRefused, match="ADMIN OPTION") as refused:
        await call_db_hook(hooks, HookAction.PREPARE, NEW, OLD)
    assert OLD[:8] not in refused.value.message
    assert list_version_roles(server) == [f"web_{OLD[:8]}"]
    await call_db_hook(hooks, HookAction.ROLLBACK, NEW, OLD)

    assert statements == (f'GRANT "web_{OLD[:8]}" TO "strongroom" WITH ADMIN OPTION',)
    server.query(statements[0])
    await run_hook_test(hooks, OLD)
    await call_db_hook(hooks, HookAction.PREPARE, NEW, OLD)
    assert can_log_in(server, OLD)
    await call_db_hook(hooks, HookAction.RETIRE, NEW, OLD)
    assert [can_log_in(server, value) for value in (OLD, NEW)] == [False, True]


@pytest.mark.parametrize("kind", ["postgresql", "postgresql-one-role"])
@pytest.mark.parametrize(
    "fault",
    [
        "ALTER ROLE strongroom NOCREATEROLE; REVOKE web FROM strongroom",
        "ALTER ROLE web SUPERUSER",
    ],
)
async def test_missing_right_changes_nothing_and_the_sql_of_the_test_grants_it(
    either_release: PostgreSQL, tmp_path: Path, kind: str, fault: str
) -> None:
    server, hooks = either_release, write_hook(either_release, tmp_path, type=kind)
    server.query(fault)
    statements = await find_missing_sql(hooks)
    with pytest.raises(CredentialRefused):
        await call_db_hook(hooks, HookAction.PREPARE, NEW, OLD)
    await call_db_hook(hooks, HookAction.ROLLBACK, NEW, OLD)
    assert server.admits("web", "first")
    server.query(";".join(statements))
    await run_hook_test(hooks)
    assert (await call_db_hook(hooks, HookAction.PREPARE, NEW, OLD)).checked


@pytest.mark.parametrize("role", ["strongroom", "web"])
async def test_sql_of_the_test_creates_a_missing_role(
    either_release: PostgreSQL, tmp_path: Path, role: str
) -> None:
    server, hooks = either_release, write_hook(either_release, tmp_path)
    server.query(f"DROP ROLE {role}")
    script = "".join(f"{statement};\n" for statement in await find_missing_sql(hooks))
    server.type_script(script, HOOK_PASSWORD)
    assert (await run_hook_test(hooks)).checked


async def test_role_of_a_version_may_replicate_if_the_account_may(
    either_release: PostgreSQL, tmp_path: Path
) -> None:
    server, hooks = either_release, write_hook(either_release, tmp_path)
    server.query("ALTER ROLE web REPLICATION")
    with pytest.raises(CredentialRefused):
        await call_db_hook(hooks, HookAction.PREPARE, OLD, "-")
    assert list_version_roles(server) == []
    server.query(";".join(await find_missing_sql(hooks)))
    await call_db_hook(hooks, HookAction.PREPARE, OLD, "-")
    user = f"web_{OLD[:8]} replication=database"
    assert server.query("IDENTIFY_SYSTEM", user=user, password=OLD[8:])
    for action in (HookAction.PREPARE, HookAction.RETIRE):
        await call_db_hook(hooks, action, NEW, OLD)
    assert not can_log_in(server, OLD)


async def test_hook_test_lists_other_logins_only_beside_the_current_one(
    server: PostgreSQL, tmp_path: Path
) -> None:
    hooks = write_hook(server, tmp_path)
    await call_db_hook(hooks, HookAction.PREPARE, OLD, "-")
    assert (await run_hook_test(hooks, NEW)).other_passwords is None
    (other,) = (await run_hook_test(hooks, OLD)).other_passwords
    server.query(other.split("`")[1])
    assert (await run_hook_test(hooks, OLD)).other_passwords == ()
