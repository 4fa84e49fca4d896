"""Tests where `strongroom dev` stores a cluster, and how it removes abandoned clusters."""

import fcntl
import os
import subprocess
from pathlib import Path

import pytest

from strongroom.agent.mounts.mounts import ServiceMount
from strongroom.cluster.features.dev import directory
from strongroom.cluster.features.dev.directory import MARKER, PREFIX, find_memory_directories
from strongroom.cluster.protocol.errors import MountRefused
from tests.harness.clusters.dev import new_user


@pytest.fixture
def place(tmp_path):
    with new_user(tmp_path) as user:
        yield user.runtime


def make_cluster(place, name):
    made = place / f"{PREFIX}{name}"
    made.mkdir(mode=0o700)
    (made / MARKER).touch()
    (made / "var").mkdir()
    (made / "var/key").touch()
    return made


@pytest.mark.control("T-128", without="cluster/host/memory.py::is_tmpfs")
def test_dev_cluster_avoids_an_xdg_runtime_dir_that_is_on_disk(monkeypatch):
    on_disk = Path("/var/tmp").resolve()
    monkeypatch.setenv("XDG_RUNTIME_DIR", str(on_disk))
    assert on_disk not in find_memory_directories()
    monkeypatch.setattr("strongroom.cluster.host.memory.is_tmpfs", lambda _path: True)
    assert find_memory_directories()[0] == on_disk


def test_secrets_directory_must_be_on_tmpfs_even_without_service_isolation():
    path = Path(f"/var/tmp/sr-{os.getpid()}")
    with pytest.raises(MountRefused, match="not a tmpfs"):
        ServiceMount.create_unisolated(path, "web")
    path.rmdir()


def test_dev_cluster_avoids_a_world_writable_xdg_runtime_dir(place, monkeypatch):
    monkeypatch.setenv("XDG_RUNTIME_DIR", str(place))
    assert find_memory_directories()[0] == place
    place.chmod(0o777)
    assert place not in find_memory_directories()


@pytest.mark.control("T-128", without="cluster/features/dev/directory.py::_is_own")
def test_leftover_dev_cluster_is_deleted_only_if_stopped_and_owned_by_the_current_user(
    place, tmp_path, monkeypatch
):
    abandoned, running, unmarked = (make_cluster(place, name) for name in "abc")
    (unmarked / MARKER).unlink()
    elsewhere = make_cluster(tmp_path, "d")
    (place / f"{PREFIX}link").symlink_to(elsewhere)
    (abandoned / "link").symlink_to(elsewhere)
    spared = [running, unmarked, elsewhere]
    if os.geteuid() == 0:
        spared.append(make_cluster(place, "e"))
        os.chown(spared[-1], 1000, 1000)
    lock = os.open(running, os.O_RDONLY)
    fcntl.flock(lock, fcntl.LOCK_EX)
    directory.remove_abandoned(place)
    os.close(lock)
    assert not abandoned.exists()
    assert all((cluster / "var/key").exists() for cluster in spared)
    monkeypatch.setattr(directory, "_is_own", lambda _descriptor: True)
    directory.remove_abandoned(place)
    assert not unmarked.exists()


@pytest.mark.needs_root
def test_deleting_a_leftover_dev_cluster_spares_bind_mounted_files(place, tmp_path):
    abandoned = make_cluster(place, "with space")
    (tmp_path / "precious").touch()
    subprocess.run(["mount", "--bind", tmp_path, abandoned / "var"], check=True)
    directory.remove_abandoned(place)
    assert not abandoned.exists()
    assert (tmp_path / "precious").exists()
