"""A rotation must not break PHP, which caches resolved paths. See also
tests/systems/applications."""

import shutil
import subprocess

import pytest

from tests.harness.clients.visitors import OK, RequestLoop, check_page
from tests.harness.clusters.running import Process, empty_cluster, wait_until
from tests.harness.network.ports import find_free_ports
from tests.harness.servers.database import (
    HOOK_PASSWORD,
    mariadb_admits,
    run_mariadb,
    write_hook_config,
)
from tests.processes.e2e.database_rotation import rotate

pytestmark = pytest.mark.needs_root

FIRST = "before-the-first-rotation"
PAGE = """<?php
$password = file_get_contents('/run/secrets/db-password');
$database = new mysqli('localhost', 'web', $password, null, 0, '%s/socket');
$user = $database->query('SELECT CURRENT_USER()')->fetch_column();
echo $user, ' ', file_get_contents('/run/secrets/key');
"""


def need_php():
    if not shutil.which("php") or b"mysqli" not in subprocess.check_output(["php", "-m"]):
        pytest.skip("no PHP with mysqli; install Debian's packages php-cli and php-mysql")


def create_accounts(database):
    password = HOOK_PASSWORD.replace("\\", "\\\\").replace("'", "''")
    statements = (
        f"CREATE USER web@localhost IDENTIFIED BY '{FIRST}';"
        f"CREATE USER strongroom@localhost IDENTIFIED BY '{password}';"
        "GRANT CREATE USER ON *.* TO strongroom@localhost;"
        "GRANT SELECT ON mysql.global_priv TO strongroom@localhost"
    )
    assert mariadb_admits(database, "root", "", statements)


def test_no_request_to_php_fails_through_a_rotation(request):
    need_php()
    with run_mariadb() as database, empty_cluster() as cluster:
        create_accounts(database)
        login = {"address": f"{database}/socket", "user": "strongroom", "account": "web@localhost"}
        write_hook_config(cluster.base / "hooks", type="mariadb", **login)
        cluster.manager_flags = ("--hook-directory", str(cluster.base / "hooks"))
        agent = cluster.initialise(1).add_agent()
        cluster.create_secret("db-password", FIRST.encode())
        cluster.create_secret("key", b"unchanged")
        cluster.create_service("web", 20_003, "db-password", "key")
        cluster.ok("PATCH", "/v1/secrets/db-password", {"overlap_s": 2})
        schedule = {"every_s": 86_400, "generator": "password", "hook": "db"}
        cluster.ok("PUT", "/v1/secrets/db-password/schedule", schedule)

        (port,), page = find_free_ports(1), database / "index.php"
        page.write_text(PAGE % database)
        page.chmod(0o644)
        argv = [agent.argv[0], "exec", "--run-dir", str(agent.run_dir), "--service", "web", "--"]
        argv += ["php", "-S", f"127.0.0.1:{port}", "-t", str(database)]
        php = Process("php", argv, agent.base / "php.log", cluster.env)
        php.start()
        request.addfinalizer(php.kill)

        def visit():
            return check_page(port, "/", "web@localhost unchanged")

        wait_until(lambda: visit() == OK, "PHP logs in")
        with RequestLoop(visit, 0.05) as visitor:
            rotate(cluster)
            assert not mariadb_admits(database, "web", FIRST)
            assert visit() == OK, php.text()
        assert set(visitor.results) == {OK}, php.text()
