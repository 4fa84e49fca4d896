"""A password that the cluster changes at a database: real servers, and the hooks as they come.

An application logs in with what its file holds, again and again; no login is ever refused.
"""

import contextlib
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.support.database import (
    MANAGERS,
    describe,
    mariadb,
    mariadb_admits,
    redis,
    redis_admits,
    redis_says,
)
from tests.support.postgresql import postgresql
from tests.support.running import RunningCluster, empty_cluster, wait_until

Admits = Callable[[str], bool]


@contextlib.contextmanager
def on_postgresql() -> Iterator[tuple[dict[str, str], Admits]]:
    with postgresql() as server:
        password = MANAGERS.replace("'", "''")
        server.query("CREATE ROLE web")
        server.query(f"CREATE ROLE strongroom LOGIN CREATEROLE PASSWORD '{password}'")
        server.query("GRANT web TO strongroom WITH ADMIN OPTION")
        fields = {"address": server.socket, "account": "web"}
        yield fields, lambda value: server.admits(f"web_{value[:8]}", value[8:])


@contextlib.contextmanager
def on_mariadb() -> Iterator[tuple[dict[str, str], Admits]]:
    with mariadb() as base:
        password = MANAGERS.replace("\\", "\\\\").replace("'", "''")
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
    with redis("maxclients 100") as base:
        redis_says(base, "ACL", "SETUSER", "web", "on")
        redis_says(base, "ACL", "SETUSER", "strongroom", "on", f">{MANAGERS}", "+@all")
        fields = {"address": f"{base}/socket", "account": "web"}
        yield fields, lambda value: redis_admits(base, "web", value)


def rotate(cluster: RunningCluster) -> None:
    """Rotate as the schedule would, and wait until the old password is retired."""
    path = "/v1/secrets/db-password/rotation"
    cluster.ok("POST", path, {})

    def rotation() -> dict[str, Any]:
        found: dict[str, Any] = cluster.ok("GET", path)["rotation"]
        return found

    wait_until(lambda: rotation()["done"], "the rotation is over")
    assert (rotation()["step"], rotation()["error"]) == ("done", "")


@pytest.mark.slow
@pytest.mark.parametrize("on", [on_postgresql, on_mariadb, on_redis], ids=lambda on: on.__name__)
def test_no_login_is_refused_during_rotations(
    on: Callable[[], contextlib.AbstractContextManager[tuple[dict[str, str], Admits]]],
) -> None:
    with on() as (fields, admits), empty_cluster("sqlite") as cluster:
        kind = on.__name__.removeprefix("on_")
        describe(cluster.base / "hooks", type=kind, user="strongroom", **fields)
        cluster.manager_flags = ("--hook-directory", str(cluster.base / "hooks"))
        cluster.found(1)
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
