"""Rotate passwords in real databases with the built-in hooks.

An application keeps logging in with the password in its file, and no login may fail.
"""

import contextlib
import subprocess
import threading
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.harness.clusters.running import RunningCluster, empty_cluster, wait_until
from tests.harness.host.faketime import require_faketime
from tests.harness.servers.database import (
    HOOK_PASSWORD,
    mariadb_admits,
    query_redis,
    redis_admits,
    run_mariadb,
    run_redis,
    write_hook_config,
)
from tests.harness.servers.postgresql import PostgreSQL, run_postgresql
from tests.processes.e2e.database_rotation import Admits, on_postgresql, rotate
from tests.search.stories.clock import build_clock_environment


@contextlib.contextmanager
def on_mariadb() -> Iterator[tuple[dict[str, str], Admits]]:
    with run_mariadb() as base:
        password = HOOK_PASSWORD.replace("\\", "\\\\").replace("'", "''")
        for statement in (
            "CREATE USER web@localhost",
            f"CREATE USER strongroom@localhost IDENTIFIED BY '{password}'",
            "GRANT CREATE USER ON *.* TO strongroom@localhost",
        ):
            assert mariadb_admits(base, "root", "", statement)
        fields = {"address": f"{base}/socket", "account": "web@localhost"}
        yield fields, lambda value: mariadb_admits(base, "web", value)


@contextlib.contextmanager
def on_redis() -> Iterator[tuple[dict[str, str], Admits]]:
    with run_redis("maxclients 100") as base:
        query_redis(base, "ACL", "SETUSER", "web", "on")
        query_redis(base, "ACL", "SETUSER", "strongroom", "on", f">{HOOK_PASSWORD}", "+@all")
        fields = {"address": f"{base}/socket", "account": "web"}
        yield fields, lambda value: redis_admits(base, "web", value)


@pytest.mark.parametrize("on", [on_postgresql, on_mariadb, on_redis], ids=lambda on: on.__name__)
def test_no_database_login_fails_during_password_rotations(
    on: Callable[[], contextlib.AbstractContextManager[tuple[dict[str, str], Admits]]],
) -> None:
    with on() as (fields, admits), empty_cluster() as cluster:
        kind = on.__name__.removeprefix("on_")
        write_hook_config(cluster.base / "hooks", type=kind, user="strongroom", **fields)
        cluster.manager_flags = ("--hook-directory", str(cluster.base / "hooks"))
        cluster.initialise(1)
        agent = cluster.add_agent()
        assert cluster.ok("POST", "/v1/hooks/db/test")["problem"] == ""
        cluster.create_secret("db-password", b"known-to-nobody-so-far-0123456789")
        cluster.create_service("web", 20_003, "db-password")
        # The login that read the old file has two seconds.
        cluster.ok("PATCH", "/v1/secrets/db-password", {"overlap_s": 2})
        schedule = {"every_s": 86_400, "generator": "password", "hook": "db"}
        cluster.ok("PUT", "/v1/secrets/db-password/schedule", schedule)
        rotate(cluster)

        file: Path = agent.mount("web") / "db-password"
        first, stopped, logins = file.read_text(), threading.Event(), [True]

        def application() -> None:
            while not stopped.wait(0.1):
                logins.append(admits(file.read_text()))

        running = threading.Thread(target=application)
        running.start()
        try:
            rotate(cluster)
            rotate(cluster)
        finally:
            stopped.set()
            running.join()
        assert len(logins) > 2
        assert all(logins)
        assert admits(file.read_text())
        assert not admits(first)


URL_TEMPLATE = (
    'postgres://{{ secret "db-password" | postgresql-user "web" | url }}'
    ':{{ secret "db-password" | postgresql-password | url }}@127.0.0.1:%d/app'
)
PERIOD_S, OVERLAP_S = 400, 100


class Application(threading.Thread):
    """A database client that rereads its URL from a file, and reconnects, for each query."""

    def __init__(self, server: PostgreSQL, file: Path) -> None:
        super().__init__()
        self.server, self.file = server, file
        self.stopped = threading.Event()
        self.results: list[tuple[str, str]] = []

    def query(self, url: str) -> str:
        argv = [self.server.programs / "psql", "-XAtw", url, "-c", "SELECT item FROM orders"]
        done = subprocess.run(argv, capture_output=True, text=True, check=False, env={})
        return (done.stdout + done.stderr).strip()

    def run(self) -> None:
        while not self.stopped.wait(0.05):
            url = self.file.read_text()
            self.results.append((url, self.query(url)))

    def wait_for_url_other_than(self, old: str) -> str:
        wait_until(lambda: self.results and self.results[-1][0] != old, "it uses a new URL")
        return self.results[-1][0]


def set_up_existing_database(server: PostgreSQL) -> None:
    """Create an application's database role and schema, and a role for the rotation hook."""
    password = HOOK_PASSWORD.replace("'", "''")
    server.query(
        "CREATE ROLE web LOGIN PASSWORD 'first'; ALTER ROLE web SET search_path = shop;"
        f"CREATE ROLE strongroom LOGIN CREATEROLE PASSWORD '{password}';"
        "GRANT web TO strongroom WITH ADMIN OPTION"
    )
    server.query("CREATE DATABASE app OWNER web")
    server.set_hba(
        "host app +web 127.0.0.1/32 scram-sha-256",
        "host postgres strongroom 127.0.0.1/32 scram-sha-256",
    )
    tables = "CREATE SCHEMA shop; CREATE TABLE orders AS SELECT 'tea' AS item"
    url = f"postgres://web:first@127.0.0.1:{server.port}/app"
    subprocess.run([server.programs / "psql", "-Xqw", url, "-c", tables], check=True, env={})


def create_secret_and_service(cluster: RunningCluster, server: PostgreSQL) -> None:
    """Create the secret `db-password`, which rotates on a schedule, and a service that uses it.

    The service gets a database URL with the password filled in. Beforehand, check that `hook test`
    reports a problem if the secret holds the password that the database already used.
    """
    cluster.create_secret("db-password", b"first")
    assert "is an ordinary password" in cluster.ok("POST", "/v1/hooks/db/test")["problem"]
    cluster.ok("DELETE", "/v1/secrets/db-password")
    cluster.create_secret("db-password", b"known-to-nobody-so-far-0123456789")
    schedule = {"every_s": PERIOD_S, "generator": "password", "hook": "db"}
    cluster.ok("PUT", "/v1/secrets/db-password/schedule", schedule)
    rotate(cluster)
    cluster.ok("PATCH", "/v1/secrets/db-password", {"overlap_s": OVERLAP_S})
    template = (URL_TEMPLATE % server.port).encode()
    cluster.ok("POST", "/v1/configs?name=url&template_driver=golang", template)
    references = [{"source": "db-password"}, {"source": "url", "config": True}]
    cluster.create_service("web", 20_003, references=references)


@pytest.mark.long
def test_login_with_templated_database_url_never_fails_during_scheduled_rotations() -> None:
    """A client keeps logging in to PostgreSQL with a URL into which the current password is filled.
    The test triggers each rotation by advancing the manager's clock until the rotation is due.
    """
    require_faketime()
    with run_postgresql() as server, empty_cluster() as cluster:
        set_up_existing_database(server)
        login = {"address": f"127.0.0.1:{server.port}", "user": "strongroom", "account": "web"}
        write_hook_config(cluster.base / "hooks", type="postgresql", **login)
        cluster.manager_flags = ("--hook-directory", str(cluster.base / "hooks"))
        clock, usual = cluster.base / "clock", cluster.env
        cluster.env = usual | build_clock_environment(clock)
        cluster.initialise(1)
        cluster.env = usual
        agent = cluster.add_agent()

        def move_clock(offset_s: int) -> None:
            clock.with_suffix(".new").write_text(f"+{offset_s}")
            clock.with_suffix(".new").replace(clock)
            cluster.create_secret(f"at-{offset_s}", b"-")  # a change makes the manager look now

        def wait_for_step(step: str) -> None:
            path = "/v1/secrets/db-password/rotation"
            wait_until(lambda: cluster.ok("GET", path)["rotation"]["step"] == step, step)

        create_secret_and_service(cluster, server)

        application = Application(server, agent.mount("web") / "url")
        application.start()
        try:
            url = application.wait_for_url_other_than("")
            for period in (1, 2):
                start_s = period * (PERIOD_S + OVERLAP_S)
                move_clock(start_s)
                old, url = url, application.wait_for_url_other_than(url)
                wait_for_step("retire")
                assert application.query(old) == "tea"
                move_clock(start_s + OVERLAP_S + 1)
                wait_for_step("done")
                assert "FATAL" in application.query(old)
                if period == 1:
                    server.query("ALTER ROLE web NOLOGIN")
        finally:
            application.stopped.set()
            application.join()
        assert {result for _url, result in application.results} == {"tea"}
        assert len({url for url, _result in application.results}) == 3
