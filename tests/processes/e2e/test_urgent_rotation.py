"""Evict a node while two versions of a database password are valid, with real agents and servers.

The tests check which passwords can log in as soon as the command has exited.
"""

import contextlib
import json
from collections.abc import Callable, Iterator
from dataclasses import dataclass

import pytest

from tests.harness.clusters.command_line import CommandLine, open_admin_shell
from tests.harness.clusters.running import RunningCluster, empty_cluster, wait_until
from tests.harness.servers.database import (
    HOOK_PASSWORD,
    SECRET,
    query_redis,
    redis_admits,
    run_redis,
    write_hook_config,
)
from tests.harness.servers.postgresql import run_postgresql

LONG_TIMEOUT = ("--timeout", "120s")
Admits = Callable[[str], bool]
Server = Callable[[], contextlib.AbstractContextManager[tuple[dict[str, str], Admits]]]


@contextlib.contextmanager
def on_redis() -> Iterator[tuple[dict[str, str], Admits]]:
    with run_redis("maxclients 100") as base:
        query_redis(base, "ACL", "SETUSER", "web", "on", "+@all")
        query_redis(base, "ACL", "SETUSER", "strongroom", "on", f">{HOOK_PASSWORD}", "+@all")
        fields = {"type": "redis", "address": f"{base}/socket"}
        yield fields, lambda value: redis_admits(base, "web", value)


@contextlib.contextmanager
def on_postgresql() -> Iterator[tuple[dict[str, str], Admits]]:
    with run_postgresql() as server:
        password = HOOK_PASSWORD.replace("'", "''")
        server.query("CREATE ROLE web")
        server.query(f"CREATE ROLE strongroom LOGIN CREATEROLE PASSWORD '{password}'")
        server.query("GRANT web TO strongroom WITH ADMIN OPTION")

        def admits(value: str) -> bool:
            return server.admits(f"web_{value[:8]}", value[8:])

        yield {"type": "postgresql", "address": server.socket}, admits


@dataclass
class Overlap:
    """A cluster in which two versions of a database password are valid at once.

    Service `web` has version 3 on two nodes, and version 2 stays valid for another week.
    """

    cluster: RunningCluster
    shell: CommandLine
    admits: Admits
    first: str = ""
    second: str = ""

    def read_password(self) -> str:
        return (self.cluster.agents[1].mount("web") / SECRET).read_text()


@contextlib.contextmanager
def start_overlap(server: Server) -> Iterator[Overlap]:
    with server() as (fields, admits), empty_cluster() as cluster:
        write_hook_config(cluster.base / "hooks", user="strongroom", account="web", **fields)
        cluster.manager_flags = ("--hook-directory", str(cluster.base / "hooks"))
        cluster.initialise(1)
        cluster.add_agent()
        cluster.add_agent()
        cluster.create_secret(SECRET, b"known-to-nobody-so-far-0123456789")
        cluster.ok("PATCH", f"/v1/secrets/{SECRET}", {"overlap_s": 7 * 86_400, "keep": 0})
        cluster.ok("PUT", f"/v1/secrets/{SECRET}/schedule", {"generator": "password", "hook": "db"})
        cluster.create_service("web", 20_003, SECRET, replicas=2)
        shell = open_admin_shell(cluster)
        overlap = Overlap(cluster, shell, admits)
        shell.ok("secret", "rotate", SECRET, "--generate", "--overlap", "0s", *LONG_TIMEOUT)
        overlap.first = overlap.read_password()
        output = shell.ok("secret", "rotate", SECRET, "--generate", *LONG_TIMEOUT)
        assert "a login with it succeeded" in output
        overlap.second = overlap.read_password()
        assert admits(overlap.first) is True
        assert admits(overlap.second) is True
        yield overlap


@pytest.mark.threat("T-110")
@pytest.mark.parametrize("server", [on_redis, on_postgresql], ids=lambda server: server.__name__)
def test_database_refuses_every_password_that_an_evicted_node_had(server: Server) -> None:
    with start_overlap(server) as overlap:
        queued = overlap.shell.run("secret", "rotate", SECRET, "--generate", "--timeout", "0s")
        assert queued.code == 4
        assert overlap.read_password() == overlap.second
        overlap.cluster.agents[0].pause()  # it never acknowledges anything again

        output = overlap.shell.ok(
            "node", "evict", "n1", "--rotate", "--format", "json", *LONG_TIMEOUT
        )
        assert not overlap.admits(overlap.first)
        assert not overlap.admits(overlap.second)
        assert overlap.admits(overlap.read_password())
        assert json.loads(output)["must_rotate"] == 0
        overlap.cluster.agents[0].resume()

        third = overlap.read_password()
        overlap.shell.ok("secret", "rotate", SECRET, "--generate", "--overlap", "0s", *LONG_TIMEOUT)
        assert overlap.admits(third) is False
        assert overlap.admits(overlap.read_password()) is True


def test_status_warns_of_a_compromised_secret_version_while_a_service_is_pinned_to_it() -> None:
    with start_overlap(on_redis) as overlap:
        shell, cluster = overlap.shell, overlap.cluster
        shell.ok(
            "service", "create", "old", "--secret", f"source={SECRET},version=2", *LONG_TIMEOUT
        )

        output = shell.ok("node", "evict", "n1", "--rotate", "--format", "json", *LONG_TIMEOUT)
        assert overlap.admits(overlap.first) is True
        assert overlap.admits(overlap.second) is False
        (row,) = json.loads(output)["secrets"]
        assert row["outcome"] == "must be rotated"
        assert row["versions"] == [2]
        assert json.loads(output)["must_rotate"] == 1

        cluster.managers[0].kill()
        cluster.managers[0].start()
        cluster.unlock_all()
        owed = f"version 2 of secret {SECRET} must still be revoked"
        assert owed in shell.ok("status")
        shell.ok("service", "rm", "old")
        path = f"/v1/secrets/{SECRET}"
        wait_until(lambda: not cluster.ok("GET", path)["must_rotate"], "nothing is listed")
        assert not overlap.admits(overlap.first)
        assert overlap.admits(overlap.read_password())
        assert owed not in shell.ok("status")
