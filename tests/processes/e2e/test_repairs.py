"""Run the repairs that `status` suggests for problems that need real mounts, commands or etcd."""

import asyncio
import json
import tempfile
from pathlib import Path

import grpc
import pytest

from strongroom.cluster.engine import etcd_pb2 as pb
from strongroom.cluster.engine.etcd_channel import TXN, EtcdChannel
from strongroom.cluster.protocol.finding_codes import Code
from tests.harness.clusters.command_line import open_admin_shell
from tests.harness.clusters.running import TIMEOUT_S, empty_cluster, running_cluster, wait_until
from tests.harness.documentation.advice import Advice

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def cluster():
    with running_cluster(agents=1) as running:
        running.create_secret("db", b"one")
        yield running


@pytest.fixture
def shell(cluster):
    return open_admin_shell(cluster)


@pytest.fixture
def reloaded():
    """A path to which a service's on-change command copies its secret, to show that it ran."""
    with tempfile.TemporaryDirectory() as directory:
        Path(directory).chmod(0o777)
        yield Path(directory, "reloaded")


def copy_on_change(file):
    return "--on-change-command", json.dumps(["/bin/cp", "-f", "/run/secrets/db", str(file)])


def test_status_suggests_a_working_fix_after_a_service_update_breaks_the_reload_command(
    shell, reloaded
):
    shell.ok("secret", "create", "key", stdin=b"key")
    shell.ok("service", "create", "web", "--secret", "db", "--uid=22001", *copy_on_change(reloaded))
    broken = copy_on_change(reloaded / "missing")
    shell.ok("service", "update", "web", "--secret-add", "key", *broken, "--detach")
    Advice(shell, Code.NOTIFICATION_FAILED).follow()
    wait_until(reloaded.exists, "the program is notified")
    shell.ok("service", "rm", "web")


def test_command_suggested_by_status_moves_a_service_into_the_allowed_uid_range(shell, reloaded):
    shell.ok(
        "service", "create", "shop", "--secret", "db", "--uid=21090", *copy_on_change(reloaded)
    )
    shell.ok("service", "ids", "22000-22999")
    Advice(shell, Code.SERVICE_IDS_OUT_OF_RANGE).follow()
    shell.ok("secret", "rotate", "db", stdin=b"two")
    wait_until(lambda: reloaded.exists() and reloaded.read_bytes() == b"two", "the command ran")
    assert reloaded.stat().st_uid in range(22_000, 23_000)


def test_command_suggested_by_status_undoes_an_update_that_overfilled_the_tmpfs(cluster, shell):
    names = [f"large-{number}" for number in range(5)]  # together over half of the tmpfs
    for name in names:
        shell.ok("secret", "create", name, stdin=bytes(450_000))
    shell.ok("service", "create", "big", *(f"--secret={name}" for name in names[:3]))
    shell.ok("service", "update", "big", *(f"--secret={name}" for name in names))
    Advice(shell, Code.TMPFS_TOO_SMALL).follow()
    shell.ok("secret", "rotate", names[0], stdin=b"x" * 450_000)
    assert cluster.agents[0].read("big", names[0]) == b"x" * 450_000


@pytest.mark.needs_sqlite(reason="the advice is to migrate from SQLite")
def test_following_the_status_advice_lets_a_sqlite_cluster_add_managers():
    with empty_cluster("etcd") as cluster:  # its managers know where etcd is
        cluster.initialise(engine="sqlite")
        advice = Advice(open_admin_shell(cluster), Code.TOO_FEW_MANAGERS, on=cluster.managers[0])
        advice.follow(cluster.unlock_key.encode())
        cluster.join_manager(cluster.add_manager())


def fill_engine(manager, mebibytes):
    """Use up `mebibytes` MiB of etcd's storage by repeatedly overwriting a dummy key.

    Each write takes more space, because etcd keeps a key's old values.
    """

    async def overwrite(socket):
        channel = EtcdChannel(socket)
        put = pb.RequestOp(request_put=pb.PutRequest(key=b"\xff", value=bytes(2**20)))
        try:
            for _ in range(mebibytes):
                await channel.ask(TXN, pb.TxnRequest(success=[put]), timeout_s=TIMEOUT_S)
        finally:
            await channel.close()

    asyncio.run(overwrite(next((manager.base / "run").rglob("*.sock:0"))))


def test_command_suggested_by_status_frees_space_in_a_full_etcd():
    with running_cluster(engine="etcd") as cluster:
        shell, (manager,) = open_admin_shell(cluster), cluster.managers
        fill_engine(manager, 800)
        Advice(shell, Code.ENGINE_NEARLY_FULL, on=manager).follow()
        assert next((manager.base / "data").rglob("snap/db")).stat().st_size < 100 * 2**20
        with pytest.raises(grpc.RpcError, match="space"):
            fill_engine(manager, 2_000)
        assert shell.run("secret", "create", "db", stdin=b"one").code != 0
        Advice(shell, Code.ENGINE_ALARM, on=manager).follow()
        shell.ok("secret", "create", "db", stdin=b"one")
