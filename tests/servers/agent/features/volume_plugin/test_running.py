"""Tests how the agent finds the containers that use a volume, with real namespaces and mounts."""

import hashlib
import os
import signal
import subprocess
from contextlib import ExitStack
from pathlib import Path

import pytest

from strongroom.agent.features.volume_plugin import running
from strongroom.cluster.host.volume_owner import claim_volumes, refuse_foreign_volumes
from strongroom.cluster.protocol.errors import Conflict
from tests.harness.host.mounts import reachable_directory, unmount_afterwards

pytestmark = pytest.mark.needs_root

OWN_PIDS = "unshare --mount --pid --fork"
HOST_PIDS = "unshare --mount"
VOLUME = 'mount --bind "$V" /mnt'
MONITOR = 'mount --rbind "$V/.." /srv; umount "$V"'


class Machine:
    def __init__(self, directory: Path, stack: ExitStack) -> None:
        self.stack = stack
        self.volume = directory / ("5e" * 16)
        self.volume.mkdir()
        subprocess.run(["mount", "-t", "tmpfs", "none", self.volume], check=True)

    def start(self, container: str, command: str, mounts: str = "true") -> int:
        """Start a process that appears to run in the Docker container `container`; return its pid.

        The process's /proc/PID/cgroup is covered with a file that contains the container's id.
        """
        script = f"{mounts}; read -r pid _ </proc/self/stat; echo $pid; read -r _"
        argv = ["env", f"V={self.volume}", *command.split(), "bash", "-ec", script]
        process = subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        pid = int(self.stack.enter_context(process).stdout.readline())
        cgroup = self.volume.with_name(container)
        cgroup.write_text(f"0::/system.slice/docker-{self.identify(container)}.scope\n")
        subprocess.run(["mount", "--bind", cgroup, f"/proc/{pid}/cgroup"], check=True)
        self.stack.callback(subprocess.run, ["umount", "-l", f"/proc/{pid}/cgroup"], check=True)
        return pid

    def identify(self, container: str) -> str:
        return hashlib.sha256(os.fsencode(self.volume / container)).hexdigest()

    def find(self) -> list[running.Container]:
        return list(running.Scan().containers_with(self.volume.stat().st_dev, self.volume))

    def find_pids(self) -> list[int]:
        return [int(container.root.parent.name) for container in self.find()]


@pytest.fixture
def machine():
    with reachable_directory() as directory, unmount_afterwards(directory), ExitStack() as stack:
        yield Machine(directory, stack)


@pytest.mark.threat("T-215")
@pytest.mark.control("T-215", without="cluster/host/volume_owner.py::is_inherited")
def test_container_that_mounts_only_the_parent_of_a_volume_does_not_count_as_using_it(
    machine, monkeypatch
):
    app = machine.start("app", OWN_PIDS, VOLUME)
    both = machine.start("both", OWN_PIDS, f"{VOLUME}; {MONITOR}")
    monitor = machine.start("monitor", OWN_PIDS, MONITOR)
    assert machine.find_pids() == [app, both]
    monkeypatch.setattr(running, "is_inherited", lambda *_: False)
    assert monitor in machine.find_pids()


@pytest.mark.parametrize("place", ["tmp/safe-mount123", f"overlay2/{'0' * 64}/merged/run/secrets"])
def test_container_that_sees_a_volume_only_in_docker_internal_paths_is_not_counted_as_a_user(
    machine, place
):
    mounts = f'mount -t tmpfs none /mnt; mkdir -p /mnt/{place}; mount --bind "$V" /mnt/{place}'
    machine.start("monitor", OWN_PIDS, mounts)
    assert machine.find() == []


@pytest.mark.parametrize("command", [OWN_PIDS, HOST_PIDS])
def test_container_with_several_processes_is_listed_once_with_its_main_process(machine, command):
    first = machine.start("app", command, VOLUME)
    machine.start("app", f"nsenter --mount --target {first}")
    machine.start("app", OWN_PIDS, VOLUME)
    assert machine.find_pids() == [first]


def test_agent_detects_which_containers_share_a_pid_or_ipc_namespace(machine):
    app = machine.start("app", f"{OWN_PIDS} --ipc", VOLUME)
    sidecar = machine.start("sidecar", f"nsenter --pid --target {app} {HOST_PIDS} --ipc", VOLUME)
    assert machine.find_pids() == [app, sidecar]
    memory = machine.start("memory", f"nsenter --ipc --target {app} {OWN_PIDS}")
    alone = machine.start("alone", f"{OWN_PIDS} --ipc")
    for name in ("app", "sidecar", "memory", "alone"):
        assert (machine.identify(name) in running.find_sharing()) is (name != "alone")
    for pid in (sidecar, memory, alone, 0):
        assert running.is_same_namespace("ipc", app, pid) is (pid == memory)


@pytest.mark.parametrize(("name", "expected"), [(r"name\xc3", True), ("runc:[2:INIT]", False)])
def test_container_is_not_ready_for_signals_while_runc_is_still_starting_it(
    machine, name, expected
):
    machine.start("app", OWN_PIDS, f"{VOLUME}; trap : HUP; printf '{name}' >/proc/self/comm")
    assert [container.handles(signal.SIGHUP) for container in machine.find()] == [expected]


@pytest.mark.threat("T-230")
def test_agent_refuses_to_start_only_while_a_container_uses_the_other_installations_volume(
    machine, tmp_path
):
    (tmp_path / "volumes").symlink_to(machine.volume.parent)
    note = tmp_path / "volumes-owner"
    note.write_text("container first-node\n")
    machine.start("monitor", OWN_PIDS, MONITOR)
    refuse_foreign_volumes(tmp_path, "second-node")

    machine.start("app", OWN_PIDS, VOLUME)
    with pytest.raises(Conflict, match=rf"\({machine.identify('app')[:12]}\).* the small cluster"):
        refuse_foreign_volumes(tmp_path, "second-node")
    refuse_foreign_volumes(tmp_path, "first-node")  # the agent has moved with its data

    claim_volumes(tmp_path, "first-node")
    refuse_foreign_volumes(tmp_path, "second-node")  # the agent's data were deleted
    note.unlink()
    refuse_foreign_volumes(tmp_path, "second-node")  # the volumes of an earlier release
