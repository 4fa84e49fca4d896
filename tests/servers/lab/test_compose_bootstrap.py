"""Tests the Compose lab's bootstrap script against real managers that are restarting.

tests/systems/containers/test_demo.py also restarts the lab, but in Docker, where the timing cannot
be controlled.
"""

import os
import signal
from pathlib import Path

import pytest

from strongroom.lab.compose import bootstrap
from strongroom.lab.compose.bootstrap import START_OVER, BootstrapError, Cluster
from tests.harness.clusters.running import SCRIPTS, TIMEOUT_S, running_cluster, wait_until


@pytest.fixture(scope="module")
def cluster():
    with running_cluster(managers=3, agents=0, engine="etcd") as running:
        yield running


@pytest.fixture(autouse=True)
def _volumes(cluster, tmp_path, monkeypatch):
    """Let the Compose lab's bootstrap script run outside Docker, by replacing its volume paths with
    temporary ones. The test's managers are configured to read the script's unlock key file.
    """
    monkeypatch.setattr(bootstrap, "ADMIN", tmp_path)
    monkeypatch.setattr(bootstrap, "UNLOCK_KEY", tmp_path / "key")
    monkeypatch.setattr(bootstrap, "SAVED_KEY", tmp_path / "saved")
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "operator"))
    monkeypatch.setenv("PATH", str(SCRIPTS), prepend=os.pathsep)
    for manager in cluster.managers:
        (tmp_path / manager.name).symlink_to(manager.admin_socket.parent)
        flags = ["--unlock-key-file", str(bootstrap.UNLOCK_KEY)]
        monkeypatch.setattr(manager, "argv", manager.argv + flags)
    yield
    for manager in cluster.managers:
        if not manager.running:
            manager.start()
        manager.unlock(cluster.unlock_key)


def describe_cluster(*managers, timeout_s=TIMEOUT_S):
    return Cluster(managers, (), "etcd", timeout_s, is_small=False)


def restart_m3(cluster):
    cluster.managers[2].stop()
    cluster.managers[2].start()


def test_bootstrap_waits_for_manager_that_is_unlocking_itself(cluster, capsys):
    os.mkfifo(bootstrap.UNLOCK_KEY)  # the manager reads until the test writes
    restart_m3(cluster)
    with bootstrap.UNLOCK_KEY.open("w") as pipe:
        bootstrap.UNLOCK_KEY.unlink()
        bootstrap.UNLOCK_KEY.write_text(cluster.unlock_key)
        assert bootstrap.state_of("m3") == "unlocking"
        bootstrap.complete_setup(describe_cluster("m3", timeout_s=0))
        after_timeout = capsys.readouterr().out
        assert "docker compose logs m3" in after_timeout
        assert START_OVER not in after_timeout
        pipe.write(cluster.unlock_key)
    bootstrap.complete_setup(describe_cluster("m3"))
    assert capsys.readouterr().out.startswith("bootstrap: the cluster is up")


def test_bootstrap_waits_for_manager_that_is_stopping(cluster):
    manager = cluster.managers[2]
    tasks = Path(f"/proc/{manager.pid}/task")
    (etcd,) = (int(pid) for file in tasks.glob("*/children") for pid in file.read_text().split())
    os.kill(etcd, signal.SIGSTOP)  # the manager responds until its etcd has ended
    try:
        os.kill(manager.pid, signal.SIGTERM)
        wait_until(lambda: "cluster" not in manager.admin("GET", "/admin/status").body, "it stops")
        with pytest.raises(BootstrapError):
            bootstrap.wait_for_stable_state(describe_cluster("m3", timeout_s=0), "m3")
    finally:
        manager.kill()


def test_deleting_the_lab_is_advised_only_if_all_managers_are_locked_and_key_is_gone(
    cluster, capsys
):
    def advises_deleting(*managers):
        bootstrap.complete_setup(describe_cluster(*managers))
        output = capsys.readouterr().out
        assert "exec -T m3 strongroom unlock" in output
        return START_OVER in output

    restart_m3(cluster)
    assert advises_deleting("m3")
    assert not advises_deleting("m1", "m2", "m3")
    bootstrap.UNLOCK_KEY.write_text("with which the manager's attempt fails")
    assert not advises_deleting("m3")
