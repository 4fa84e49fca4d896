"""What a database hook prints works when it is typed, judged by logins at a real server."""

import subprocess

import pytest

from tests.harness.clusters.command_line import open_admin_shell
from tests.harness.clusters.running import empty_cluster, wait_until
from tests.harness.servers.database import (
    HOOK_PASSWORD,
    mariadb_admits,
    run_mariadb,
    write_hook_config,
)
from tests.harness.servers.postgresql import run_postgresql

SECRET = "db-password"


def start(cluster, **fields):
    """Start a manager with the hook `db`, and return an agent and the admin's shell."""
    write_hook_config(cluster.base / "hooks", user="strongroom", **fields)
    cluster.manager_flags = ("--hook-directory", str(cluster.base / "hooks"))
    return cluster.initialise(1).add_agent(), open_admin_shell(cluster)


def list_findings(admin):
    return {finding["code"]: finding["why"] for finding in admin.json("status")["findings"]}


@pytest.mark.parametrize("kind", ["postgresql", "postgresql-one-role"])
def test_sql_and_template_of_a_hook_test_lead_to_a_login_and_a_quiet_status(kind):
    with run_postgresql() as server, empty_cluster() as cluster:
        server.query("CREATE ROLE web LOGIN PASSWORD 'first'")
        server.query('CREATE DATABASE "my app" OWNER web')
        address = f"127.0.0.1:{server.port}" if kind == "postgresql" else server.socket
        agent, admin = start(cluster, type=kind, address=address, account="web")
        failed = admin.run("hook", "test", "db")
        assert failed.code == 1
        server.type_script(failed.stdout, HOOK_PASSWORD)
        template = admin.ok("hook", "test", "db").splitlines()[-1]

        server.query("ALTER ROLE strongroom NOCREATEROLE")
        assert admin.run("secret", "create", SECRET, "--generate", "password", "--hook", "db").code
        assert "lacks a right: CREATEROLE" in list_findings(admin)["rotation_failed"]
        assert server.admits("web", "first")
        server.type_script(admin.run("hook", "test", "db").stdout, "")
        admin.ok("secret", "rotate", SECRET, "--generate")

        admin.ok("config", "create", "url", "-", "--template", stdin=template.encode())
        admin.ok("service", "create", "web", "--secret", SECRET, "--config", "url")
        url = (agent.mount("web") / "url").read_text()
        psql = [server.programs / "psql", "-XAtw", url, "-c", "SELECT user, current_database()"]
        assert subprocess.check_output(psql, text=True, env={}) == "web|my app\n"

        if kind == "postgresql":
            assert "other_passwords_accepted" in list_findings(admin)
            server.query("ALTER ROLE web NOLOGIN")
            admin.ok("hook", "test", "db")
        assert not {"other_passwords_accepted", "rotation_failed"} & set(list_findings(admin))


def test_rotation_on_mariadb_waits_while_a_service_pins_the_second_password():
    with run_mariadb() as base, empty_cluster() as cluster:
        password = HOOK_PASSWORD.replace("\\", "\\\\").replace("'", "''")
        accounts = (
            "CREATE USER web@localhost IDENTIFIED BY 'first';"
            f"CREATE USER strongroom@localhost IDENTIFIED BY '{password}';"
            "GRANT CREATE USER ON *.* TO strongroom@localhost"
        )
        assert mariadb_admits(base, "root", "", accounts)
        _, admin = start(cluster, type="mariadb", address=f"{base}/socket", account="web@localhost")
        schedule = "--generate", "password", "--hook", "db"
        admin.ok("secret", "create", SECRET, "-", *schedule, stdin=b"first")
        admin.ok("service", "create", "old", "--secret", f"source={SECRET},version=1")
        admin.ok("secret", "rotate", SECRET, "--generate")
        changes = (base / "log").read_text().count("ALTER USER")

        waited = admin.run("secret", "rotate", SECRET, "--generate", "--timeout", "1s")
        assert waited.code == 4
        assert "service old" in waited.stderr
        assert "service old" in list_findings(admin)["rotation_overdue"]
        assert (base / "log").read_text().count("ALTER USER") == changes

        admin.ok("service", "rm", "old")

        def is_rotated():
            rotation = admin.json("secret", "rotation", SECRET)["rotation"]
            return (rotation["version"], rotation["step"]) == (3, "done")

        wait_until(is_rotated, "the queued rotation has ended")
        wait_until(lambda: not mariadb_admits(base, "web", "first"), "version 1 is revoked")
