"""Corrupt a secret's record on three managers, then follow docs/how-to/audit.md#integrity."""

import asyncio
import json
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from strongroom.cluster.engine import etcd_pb2 as pb
from strongroom.cluster.engine.etcd_channel import DATA, RANGE, TXN, EtcdChannel
from tests.harness.clusters.command_line import CommandLine, open_admin_shell
from tests.harness.clusters.running import (
    TIMEOUT_S,
    ManagerProcess,
    RunningCluster,
    running_cluster,
    wait_until,
)

pytestmark = pytest.mark.needs_root

REPORT = "stored data of kind secret failed its integrity check (map)"


@pytest.fixture
def cluster() -> Iterator[RunningCluster]:
    """A cluster where service `web` uses the secret `map`, and service `api` uses the secret `key`.

    Labels and versions make `map` the largest record, so tests can find it in the encrypted store.
    """
    with running_cluster(managers=3, agents=1, engine="etcd") as running:
        shell = open_admin_shell(running)
        running.create_secret("map", b"map")
        labels = [f"{number:064}={number:0128}" for number in range(32)]
        for first in range(0, 32, 4):  # the audit entry of a single change would be larger
            shell.ok("secret", "label", "map", *labels[first : first + 4])
        for value in (b"plan", b"map") * 5:  # the last change's stored response has all labels too
            running.ok("POST", "/v1/secrets/map/versions", value)
        running.create_secret("key", b"first")
        running.create_service("web", 23_001, "map")
        running.create_service("api", 23_002, "key")
        (shell.home / "unlock.key").touch(0o600)
        (shell.home / "unlock.key").write_text(running.unlock_key)
        yield running


def as_root(manager: ManagerProcess) -> tuple[str, str]:
    return "--admin-socket", str(manager.admin_socket)


def flip_bit_of_largest_record(manager: ManagerProcess) -> None:
    """Flip one bit of the largest record in etcd. A second call restores the record."""

    async def flip(socket: Path) -> None:
        channel = EtcdChannel(socket)
        try:
            everything = pb.RangeRequest(key=DATA, range_end=bytes([DATA[0] + 1]))
            reply = await channel.ask(RANGE, everything, timeout_s=TIMEOUT_S)
            found = max(reply.kvs, key=lambda entry: len(entry.value))
            value = found.value[:-1] + bytes([found.value[-1] ^ 1])
            put = pb.RequestOp(request_put=pb.PutRequest(key=found.key, value=value))
            await channel.ask(TXN, pb.TxnRequest(success=[put]), timeout_s=TIMEOUT_S)
        finally:
            await channel.close()

    asyncio.run(flip(next((manager.base / "run").rglob("*.sock:0"))))


def restart(cluster: RunningCluster, manager: ManagerProcess) -> None:
    assert manager.stop() == 0
    manager.start()
    manager.unlock(cluster.unlock_key)


def holds_duties(cluster: RunningCluster, manager: ManagerProcess) -> bool:
    metrics = cluster.call("GET", "/metrics", managers=[manager]).body.get("value", b"")
    return b"\nstrongroom_duty_holder 1" in metrics


def test_all_managers_report_a_corrupt_secret_and_a_restore_repairs_it(
    cluster: RunningCluster,
) -> None:
    shell, (agent,), (first, *others) = open_admin_shell(cluster), cluster.agents, cluster.managers
    shell.ok("backup", "create", "before.backup")
    cluster.add_agent()
    flip_bit_of_largest_record(first)
    for manager in cluster.managers:
        wait_until(
            lambda manager=manager: REPORT in shell.ok("status", *as_root(manager)),
            "it is reported",
        )
    wait_until(lambda: "damaged data: m2, m3" in shell.ok("status", *as_root(first)), "by all")
    assert "integrity" in shell.run("secret", "inspect", "map").stderr
    assert shell.run("backup", "create", "damaged.backup").code != 0

    assert first.stop() == 0
    shutil.copytree(first.base / "data", cluster.base / "evidence")
    first.start()
    shell.ok("unlock", *as_root(first), "--unlock-key-file", "unlock.key")
    assert REPORT in shell.ok("status", *as_root(first))
    agent.stop()
    agent.start()
    # Only the duties finish a generated rotation and its rollout.
    shell.ok("secret", "rotate", "key", "--generate", "password")
    assert agent.read("api", "key") not in {None, b"first"}
    assert agent.read("web", "map") == b"map"
    wait_until(
        lambda: "service web fails on node n1: a stored" in shell.ok("status"), "web is named"
    )
    shell.ok("node", "rm", "n2", "--force", *as_root(first))
    assert [row["name"] for row in cluster.ok("GET", "/v1/nodes")["nodes"]] == ["n1"]
    assert all(manager.running for manager in cluster.managers)

    for manager in (first, *others):
        manager.kill()
    shutil.rmtree(first.base / "data")
    first.start()
    root = CommandLine(cluster.base / "restored")
    root.ok(
        "backup", "restore", str(shell.home / "before.backup"), "--engine", "etcd",
        "--unlock-key-file", str(shell.home / "unlock.key"), *as_root(first),
    )  # fmt: skip
    wait_until(lambda: root.run("node", "admit", "n1").code == 0, "n1 calls and is admitted")
    root.ok("secret", "rotate", "map", "-", stdin=b"repaired")
    wait_until(lambda: agent.read("web", "map") == b"repaired", "web gets files again")
    assert json.loads(root.ok("audit", "verify", "--format", "json"))["whole"]
    assert first.admin("GET", "/admin/status").body["ready"]


def test_healthy_managers_take_over_from_a_manager_with_corrupt_data(
    cluster: RunningCluster,
):
    """The test needs exactly one manager that has seen corrupt data, but etcd replicates a corrupt
    record to all of them.

    A manager remembers corruption until it restarts. So the test corrupts a record, repairs it, and
    restarts every manager but one.
    """
    shell, (agent,) = open_admin_shell(cluster), cluster.agents
    damaged = wait_until(
        lambda: next(
            (manager for manager in cluster.managers if holds_duties(cluster, manager)), None
        ),
        "a manager holds the duties",
    )
    intact = [manager for manager in cluster.managers if manager is not damaged]
    flip_bit_of_largest_record(damaged)
    wait_until(lambda: REPORT in shell.ok("status", *as_root(damaged)), "it is reported")
    flip_bit_of_largest_record(damaged)
    for manager in intact:
        restart(cluster, manager)
    wait_until(lambda: any(holds_duties(cluster, manager) for manager in intact), "the duties move")
    named = f"other managers report damaged data: {damaged.name};"
    wait_until(lambda: named in shell.ok("status", *as_root(intact[0])), "the others name it")
    assert cluster.call("POST", "/v1/secrets/map/versions", b"next", managers=intact).status < 300
    wait_until(lambda: agent.read("web", "map") == b"next", "an intact manager delivers it")

    shell.ok("manager", "rm", damaged.name, *as_root(intact[0]))
    damaged.kill()
    shutil.rmtree(damaged.base / "data")
    damaged.start()
    cluster.join_manager(damaged)
    wait_until(lambda: "damaged" not in shell.ok("status", *as_root(damaged)), "nobody reports it")
    assert all(manager.admin("GET", "/admin/status").body["ready"] for manager in cluster.managers)
