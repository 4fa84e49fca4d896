"""Migrate a running cluster from SQLite to etcd, with and without crashes, and then add
managers."""

import contextlib
import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from strongroom.cluster.protocol.errors import ClusterError
from strongroom.cluster.protocol.https_client import stream_lines
from tests.harness.clusters.command_line import open_admin_shell
from tests.harness.clusters.running import ManagerProcess, RunningCluster, empty_cluster, wait_until
from tests.harness.servers.etcd_cluster import require_etcd

pytestmark = pytest.mark.needs_sqlite(reason="a migration starts from SQLite")


@pytest.fixture(scope="module")
def cluster() -> Iterator[RunningCluster]:
    """A cluster whose only manager uses SQLite, but is configured so that it can migrate to etcd.

    Its one node has the secret `db`.
    """
    with empty_cluster("sqlite") as cluster:
        cluster.manager_flags = ("--etcd", str(require_etcd()))
        cluster.initialise()
        cluster.add_agent()
        cluster.create_secret("db", b"one")
        cluster.create_service("app", 25_201, "db")
        yield cluster


def _migrate(manager: ManagerProcess) -> Iterator[str]:
    """Start the migration to etcd, and yield each step that the manager reports."""
    body = json.dumps({"to": "etcd"}).encode()
    with stream_lines(
        [f"unix:{manager.admin_socket}"], "POST", "/admin/migrate", body=body, timeout_s=90
    ) as reply:
        for line in reply.lines():
            step = json.loads(line)
            assert "error" not in step, step
            yield str(step.get("step", ""))


def _fetch_engine_kind(cluster: RunningCluster) -> str:
    return str(cluster.ok("GET", "/v1/status")["engine"]["kind"])


def test_killing_the_manager_during_migration_from_sqlite_to_etcd_loses_no_secret(
    cluster: RunningCluster,
):
    """The store is migrated from SQLite to etcd, and the manager is killed before, during and after
    the switch. The other steps are interrupted in tests/servers/manager/storage/test_migration.py.
    """
    (manager,) = cluster.managers
    (agent,) = cluster.agents
    kinds, created = [], {"db"}
    for last in ("comparing", "switching to etcd", "opening the store"):
        cluster.create_secret(f"before-{len(created)}", b"value")
        created.add(f"before-{len(created)}")
        with contextlib.suppress(ClusterError, OSError):
            any(step == last for step in _migrate(manager))
        manager.kill()
        assert agent.read("app", "db") == b"one"
        manager.start()
        assert manager.state() == "locked"
        manager.unlock(cluster.unlock_key)
        kinds.append(_fetch_engine_kind(cluster))
        assert {secret["name"] for secret in cluster.ok("GET", "/v1/secrets")["secrets"]} == created
        if kinds[-1] == "etcd":
            break
    assert kinds[0] == "sqlite"
    assert kinds[-1] == "etcd"
    levels = {finding["level"] for finding in cluster.ok("GET", "/v1/status")["findings"]}
    assert levels <= {"weak"}


def test_managers_can_join_after_migration_from_sqlite_to_etcd(cluster: RunningCluster) -> None:
    (agent,) = cluster.agents
    cluster.rotate("db", b"two")
    assert agent.read("app", "db") == b"two"
    cluster.engine = "etcd"
    cluster.manager_flags = ()
    for _ in range(2):
        cluster.join_manager(cluster.add_manager())
    states = {manager["state"] for manager in cluster.ok("GET", "/v1/managers")["managers"]}
    assert states == {"ready"}
    cluster.managers[0].kill()
    cluster.rotate("db", b"three")
    wait_until(lambda: agent.read("app", "db") == b"three", "another manager serves the agent")


def test_migration_from_sqlite_to_etcd_needs_no_unlock_and_no_agent_restart() -> None:
    with empty_cluster("sqlite") as cluster:
        cluster.manager_flags = ("--etcd", str(require_etcd()))
        cluster.initialise()
        agent = cluster.add_agent()
        cluster.create_secret("db", b"one")
        cluster.create_service("app", 25_202, "db")
        (manager,) = cluster.managers
        assert list(_migrate(manager))[-1] == ""
        assert _fetch_engine_kind(cluster) == "etcd"
        cluster.rotate("db", b"two")
        assert agent.read("app", "db") == b"two"
        token = cluster.ok("POST", "/v1/tokens", {"role": "manager"})
        assert token["role"] == "manager"


def test_commands_during_a_migration_say_that_it_runs(tmp_path: Path) -> None:
    """A script in front of etcd holds the migration at etcd's start, until a file appears."""
    etcd, go_on = tmp_path / "etcd", tmp_path / "go-on"
    etcd.write_text(
        f'#!/bin/sh\nuntil [ "$1" = --version ] || [ -e {go_on} ]; do sleep 0.1; done\n'
        f'exec {require_etcd()} "$@"\n'
    )
    etcd.chmod(0o700)
    with empty_cluster("sqlite") as cluster:
        cluster.manager_flags = ("--etcd", str(etcd))
        cluster.initialise()
        (manager,) = cluster.managers
        admin = open_admin_shell(cluster)
        token = admin.ok("operator", "add", "bob", "--role", "auditor", "--output", "-").encode()
        enrol = ("operator", "enrol", "--manager", manager.join, "--token-file", "-")
        enrol += ("--context", "bob")
        steps = _migrate(manager)
        assert "starting etcd" in steps
        for words, typed in (
            (("secret", "create", "db", "-"), b"one"),
            (("node", "ls", "--admin-socket", str(manager.admin_socket)), b""),
            (enrol, token),
        ):
            refusal = admin.refused(5, *words, stdin=typed)
            assert "is migrating its store" in refusal
            assert "unlock" not in refusal
        go_on.touch()
        assert list(steps)[-1] == ""
        admin.ok("secret", "create", "db", "-", stdin=b"one")
        admin.ok(*enrol, stdin=token)
