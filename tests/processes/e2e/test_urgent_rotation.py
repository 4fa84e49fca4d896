"""A node is stolen in the middle of an overlap: real commands, agents and database servers.

What counts is which passwords log in at the moment when the command has exited.
"""

import contextlib
import json
from collections.abc import Callable, Iterator
from dataclasses import dataclass

import pytest

from tests.harness.clusters.command_line import CommandLine, admin_shell
from tests.harness.clusters.running import RunningCluster, empty_cluster, wait_until
from tests.harness.servers.database import (
    MANAGERS,
    SECRET,
    describe,
    redis,
    redis_admits,
    redis_says,
)
from tests.harness.servers.postgresql import postgresql

PATIENT = ("--timeout", "120s")
Admits = Callable[[str], bool]
Server = Callable[[], contextlib.AbstractContextManager[tuple[dict[str, str], Admits]]]


@contextlib.contextmanager
def on_redis() -> Iterator[tuple[dict[str, str], Admits]]:
    with redis("maxclients 100") as base:
        redis_says(base, "ACL", "SETUSER", "web", "on", "+@all")
        redis_says(base, "ACL", "SETUSER", "strongroom", "on", f">{MANAGERS}", "+@all")
        fields = {"type": "redis", "address": f"{base}/socket"}
        yield fields, lambda value: redis_admits(base, "web", value)


@contextlib.contextmanager
def on_postgresql() -> Iterator[tuple[dict[str, str], Admits]]:
    with postgresql() as server:
        password = MANAGERS.replace("'", "''")
        server.query("CREATE ROLE web")
        server.query(f"CREATE ROLE strongroom LOGIN CREATEROLE PASSWORD '{password}'")
        server.query("GRANT web TO strongroom WITH ADMIN OPTION")

        def admits(value: str) -> bool:
            return server.admits(f"web_{value[:8]}", value[8:])

        yield {"type": "postgresql", "address": server.socket}, admits


@dataclass
class Overlap:
    """Service `web` on two nodes has version 3, and version 2 is valid for another week."""

    cluster: RunningCluster
    shell: CommandLine
    admits: Admits
    first: str = ""
    second: str = ""

    def delivered(self) -> str:
        return (self.cluster.agents[1].mount("web") / SECRET).read_text()


@contextlib.contextmanager
def in_overlap(server: Server) -> Iterator[Overlap]:
    with server() as (fields, admits), empty_cluster("sqlite") as cluster:
        describe(cluster.base / "hooks", user="strongroom", account="web", **fields)
        cluster.manager_flags = ("--hook-directory", str(cluster.base / "hooks"))
        cluster.found(1)
        cluster.add_agent()
        cluster.add_agent()
        cluster.create_secret(SECRET, b"known-to-nobody-so-far-0123456789")
        cluster.ok("PATCH", f"/v1/secrets/{SECRET}", {"overlap_s": 7 * 86_400, "keep": 0})
        cluster.ok("PUT", f"/v1/secrets/{SECRET}/schedule", {"generator": "password", "hook": "db"})
        cluster.create_service("web", 20_003, SECRET, replicas=2)
        shell = admin_shell(cluster)
        overlap = Overlap(cluster, shell, admits)
        shell.ok("secret", "rotate", SECRET, "--generate", "--overlap", "0s", *PATIENT)
        overlap.first = overlap.delivered()
        said = shell.ok("secret", "rotate", SECRET, "--generate", *PATIENT)
        assert "a login with it succeeded" in said
        overlap.second = overlap.delivered()
        assert admits(overlap.first) is True
        assert admits(overlap.second) is True
        yield overlap


@pytest.mark.threat("T-110")
@pytest.mark.parametrize("server", [on_redis, on_postgresql], ids=lambda one: one.__name__)
def test_no_password_of_an_evicted_node_logs_in(server: Server) -> None:
    with in_overlap(server) as overlap:
        queued = overlap.shell.run("secret", "rotate", SECRET, "--generate", "--timeout", "0s")
        assert queued.code == 4
        assert overlap.delivered() == overlap.second
        overlap.cluster.agents[0].pause()  # it never acknowledges anything again

        said = overlap.shell.ok("node", "evict", "n1", "--rotate", "--format", "json", *PATIENT)
        assert not overlap.admits(overlap.first)
        assert not overlap.admits(overlap.second)
        assert overlap.admits(overlap.delivered())
        assert json.loads(said)["must_rotate"] == 0
        overlap.cluster.agents[0].resume()

        third = overlap.delivered()
        overlap.shell.ok("secret", "rotate", SECRET, "--generate", "--overlap", "0s", *PATIENT)
        assert overlap.admits(third) is False
        assert overlap.admits(overlap.delivered()) is True


def test_pinned_password_of_an_evicted_node_is_listed_until_it_is_refused() -> None:
    with in_overlap(on_redis) as overlap:
        shell, cluster = overlap.shell, overlap.cluster
        shell.ok("service", "create", "old", "--secret", f"source={SECRET},version=2", *PATIENT)

        said = shell.ok("node", "evict", "n1", "--rotate", "--format", "json", *PATIENT)
        assert overlap.admits(overlap.first) is True
        assert overlap.admits(overlap.second) is False
        (row,) = json.loads(said)["secrets"]
        assert row["outcome"] == "must be rotated"
        assert row["versions"] == [2]
        assert json.loads(said)["must_rotate"] == 1

        cluster.managers[0].kill()
        cluster.managers[0].start()
        cluster.unlock_all()
        owed = f"version 2 of secret {SECRET} must still be revoked"
        assert owed in shell.ok("status")
        shell.ok("service", "rm", "old")
        path = f"/v1/secrets/{SECRET}"
        wait_until(lambda: not cluster.ok("GET", path)["must_rotate"], "nothing is listed")
        assert not overlap.admits(overlap.first)
        assert overlap.admits(overlap.delivered())
        assert owed not in shell.ok("status")
