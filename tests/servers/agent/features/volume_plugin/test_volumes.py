"""Tests the volume plugin of a running agent with Docker's requests and real mounts."""

import asyncio
import os
import stat
from dataclasses import replace
from pathlib import Path

import pytest

from strongroom.agent.config import AgentConfig
from strongroom.agent.features.volume_plugin import copies, running
from strongroom.agent.features.volume_plugin.server import listen
from strongroom.agent.features.volume_plugin.volumes import Volumes
from strongroom.cluster.host.system import Clock
from strongroom.cluster.protocol import wire
from tests.harness.components.running_agent import enrol_agent, run_agent
from tests.harness.fakes.clock import ManualClock
from tests.harness.fakes.scripted_peer import build_service_assignment
from tests.harness.fakes.tls_peer import TlsPeer, serve_peer
from tests.harness.host.mounts import file_lease, find_value, release_lease
from tests.harness.polling import poll_until
from tests.servers.agent.features.volume_plugin.engine import call, send
from tests.servers.agent.features.volume_plugin.mounted_volumes import (
    A_1,
    A_2,
    config,
    manager,
    mount_volume,
)

__all__ = ["config", "manager"]  # fixtures

pytestmark = pytest.mark.needs_root

RED = "id-red"
SIZE = 10 * os.sysconf("SC_PAGE_SIZE")


async def test_volume_has_current_files_of_service_with_requested_owner_and_mode(
    config: AgentConfig, manager: TlsPeer
) -> None:
    async with run_agent(config):
        path = await mount_volume(config, uid="999", mode="0400")
        assert (path / "a").read_bytes() == A_1
        found = (path / "a").stat()
        assert found.st_uid == 999
        assert found.st_gid == 0
        assert stat.S_IMODE(found.st_mode) == 0o400
        assert stat.S_IMODE(path.stat().st_mode) == 0o755
        assert stat.S_IMODE(path.parent.stat().st_mode) == 0o700

        await manager.push(build_service_assignment("red", ("a", 2), uid=61001))
        await poll_until(lambda: len(manager.acks) == 2)
        assert (path / "a").read_bytes() == A_2
        assert not (path / "b").exists()


async def test_rotation_does_not_read_the_machines_processes_once_for_each_volume(
    config: AgentConfig, manager: TlsPeer, monkeypatch: pytest.MonkeyPatch
) -> None:
    readings = []
    monkeypatch.setattr(running, "_list_first_processes", lambda: readings.append(None) or [])
    async with run_agent(config):
        paths = [await mount_volume(config, f"red{number}", signal="HUP") for number in range(20)]
        readings.clear()
        await manager.push(build_service_assignment("red", ("a", 2), uid=61001))
        await poll_until(lambda: len(manager.acks) == 2)
        assert {(path / "a").read_bytes() for path in paths} == {A_2}
        assert 0 < len(readings) < 10


async def test_uid_and_gid_of_volume_files_are_offset_when_docker_uses_userns_remap(
    config: AgentConfig, manager: TlsPeer
) -> None:
    """With `userns-remap`, a container's ids are shifted on the host, so it could not read files
    with unshifted owners.

    The agent learns the offsets from the path of the metadata.db file that Docker has open. The
    test poses as Docker by opening such a file.
    """
    data = config.data_dir / "100000.200000" / "volumes"
    async with run_agent(config):
        path = await mount_volume(config, uid="999", gid="5", mode="0400")
        assert (path / "a").stat().st_uid == 999
        assert (path / "a").stat().st_gid == 5
        data.mkdir(parents=True)
        with (data / "metadata.db").open("w"):
            assert await mount_volume(config, uid="999", gid="5", mode="0400") == path
        assert (path / "a").stat().st_uid == 100_999
        assert (path / "a").stat().st_gid == 200_005
    async with run_agent(config):
        await manager.push(build_service_assignment("red", ("a", 2), uid=61001))
        await poll_until(lambda: (path / "a").read_bytes() == A_2)
        assert (path / "a").stat().st_uid == 100_999


async def test_volume_is_wiped_when_service_is_removed_and_refilled_when_it_returns(
    config: AgentConfig, manager: TlsPeer
) -> None:
    async with run_agent(config):
        path = await mount_volume(config)
        await manager.push()
        await poll_until(lambda: not (path / "a").exists())
        assert b"value of" not in _read_all_files(path)
        await manager.push(build_service_assignment("red", ("a", 2), uid=61009))
        await poll_until((path / "a").exists)
        assert (path / "a").read_bytes() == A_2


@pytest.mark.threat("T-80")
async def test_nobody_but_root_and_the_container_reads_a_volume(
    config: AgentConfig, manager: TlsPeer
) -> None:
    """Even the service's own uid cannot read the volume's directory on the host."""
    async with run_agent(config):
        path = await mount_volume(config)
        done = await asyncio.create_subprocess_exec(
            "cat", str(path / "a"), user=61_001, group=61_001, stderr=asyncio.subprocess.PIPE
        )
        _, output = await done.communicate()
        assert done.returncode == 1
        assert output.endswith(b"Permission denied\n") is True
        assert stat.S_IMODE(config.docker_plugin.stat().st_mode) == 0o600


@pytest.mark.threat("T-80")
@pytest.mark.control("T-80", without="agent/features/volume_plugin/volumes.py::Volumes.follow")
async def test_agent_wipes_the_volume_before_it_acknowledges_the_eviction_of_its_node(
    config: AgentConfig, manager: TlsPeer, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with run_agent(config):
        path = await mount_volume(config)
        left: list[bytes] = []
        receive = manager.receive

        def note(link: int, message: wire.FromAgent) -> list[wire.FromManager]:
            if isinstance(message, wire.Ack):
                left.append(_read_all_files(path))
            return receive(link, message)

        manager.receive = note  # type: ignore[method-assign]
        await manager.broadcast(wire.Wipe("evicted"))
        await poll_until(lambda: bool(left))
        assert b"value of" not in left[0]
    # Without the mechanism the container keeps what the node has lost.
    async with run_agent(config):
        await poll_until((path / "a").exists)
        monkeypatch.setattr(Volumes, "follow", lambda _: ())
        await manager.broadcast(wire.Wipe("evicted"))
        await poll_until(lambda: not (config.mount_root / "red").exists())
        assert A_1 in _read_all_files(path)


async def test_volume_is_wiped_when_the_lease_on_its_secrets_expires(config: AgentConfig) -> None:
    assigned = build_service_assignment("red", ("a", 1), ("b", 1), uid=61001, leases={"a": None})
    clock = ManualClock(Clock().now())
    async with serve_peer(TlsPeer(assigned)) as manager:
        enrol_agent(config, manager)
        async with run_agent(config, clock):
            path = await mount_volume(config)
            manager.grants_leases = False
            clock.advance(120.0)
            await poll_until(lambda: not (path / "a").exists())
            assert A_1 not in _read_all_files(path)
            assert (path / "b").exists()


async def test_nearly_full_volume_keeps_its_valid_secrets_when_one_secret_expires(
    config: AgentConfig,
):
    """Removing an expired file must work without space on the tmpfs to copy the remaining files."""
    config = replace(config, size_bytes=SIZE)
    others = [(f"b{number}", 1) for number in range(6)]
    assigned = build_service_assignment("red", ("a", 1), *others, uid=61001, leases={"a": None})
    clock = ManualClock(Clock().now())
    async with serve_peer(TlsPeer(assigned)) as manager:
        enrol_agent(config, manager)
        async with run_agent(config, clock):
            path = await mount_volume(config)
            await poll_until((path / "a").exists)
            manager.grants_leases = False
            clock.advance(120.0)
            await poll_until(lambda: not (path / "a").exists())
            assert A_1 not in _read_all_files(path)
            assert {entry.name for entry in path.iterdir() if entry.name[0] == "b"} == {
                name for name, _ in others
            }


@pytest.mark.threat("T-210")
async def test_secret_removed_from_a_service_is_erased_from_its_volume_despite_a_read_error(
    config: AgentConfig,
    manager: TlsPeer,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with run_agent(config):
        path = await mount_volume(config)
        monkeypatch.setattr(copies, "_read", lambda mount, _targets: _raise_io_error(mount))
        await manager.push(build_service_assignment("red", ("a", 2), uid=61001))
        await poll_until(lambda: len(manager.acks) == 2)
        assert {Path(name).name for name in find_value(path, b"value of")} == {"a"}
        assert (path / "a").read_bytes() == A_1
        monkeypatch.undo()
        await poll_until(lambda: (path / "a").read_bytes() == A_2)


@pytest.mark.threat("T-211")
async def test_process_that_locks_a_secret_file_cannot_delay_an_update_of_the_volume(
    config: AgentConfig, manager: TlsPeer
) -> None:
    async with run_agent(config):
        path = await mount_volume(config)
        with file_lease(path / "a") as unchanged, file_lease(path / "b") as detached:
            await manager.push(build_service_assignment("red", ("a", 1), ("c", 1), uid=61001))
            await poll_until(lambda: len(manager.acks) == 2)
            assert {file.name for file in path.rglob("[abc]")} == {"a", "c"}
            release_lease(unchanged)
            release_lease(detached)
            await poll_until(lambda: os.fstat(detached.fileno()).st_size == 0)
            assert unchanged.read() == A_1


async def test_volume_and_its_files_survive_agent_restart(config: AgentConfig, manager: TlsPeer):
    async with run_agent(config):
        path = await mount_volume(config, mode="0440")
    inode = (path / "a").stat().st_ino
    async with run_agent(config):
        await poll_until(lambda: len(manager.acks) == 2)
        found = await call(config.docker_plugin, "VolumeDriver.Get", Name="shop_red")
        assert found["Volume"]["Mountpoint"] == str(path)
        assert found["Volume"]["Status"] == {"service": "red", "files": ["a", "b"]}
        assert (path / "a").stat().st_ino == inode
        assert (await call(config.docker_plugin, "VolumeDriver.Remove", Name="shop_red"))[
            "Err"
        ] == ""
        assert not path.exists()
        listed = await call(config.docker_plugin, "VolumeDriver.List")
        assert listed["Volumes"] == []


@pytest.mark.parametrize("is_taken_over", [False, True])
async def test_agent_deletes_plugin_socket_at_exit_unless_another_listener_has_replaced_it(
    config, manager, is_taken_over
):
    async with run_agent(config):
        await mount_volume(config)
        if is_taken_over:
            listen(config.docker_plugin).close()
    assert config.docker_plugin.exists() is is_taken_over


async def test_agent_leaves_the_plugin_socket_that_systemd_passed(config, manager):
    """systemd goes on listening there, and starts the agent again at Docker's next call."""
    with listen(config.docker_plugin) as of_systemd:
        for _ in range(2):
            async with run_agent(
                replace(config, docker_plugin=None), plugin_socket=of_systemd.dup()
            ):
                await mount_volume(config)
            assert config.docker_plugin.is_socket()


async def test_volume_with_allow_empty_option_is_mounted_empty_and_filled_later(
    config: AgentConfig, manager: TlsPeer
) -> None:
    await manager.push()
    async with run_agent(config):
        path = await mount_volume(config, wait="0", **{"allow-empty": "true"})
        await poll_until(lambda: bool(manager.acks))
        shown = await call(config.docker_plugin, "VolumeDriver.Get", Name="shop_red")
        assert "`strongroom service ps red`" in str(shown["Volume"])
        # An engine copies the image's files into a directory that is bare.
        assert [entry.name for entry in path.iterdir() if entry.name == "..data"] == ["..data"]
        await manager.push(build_service_assignment("red", ("a", 1), uid=61001))
        await poll_until((path / "a").exists)


async def test_mount_request_waits_until_the_secret_files_arrive_or_the_agent_stops(
    config: AgentConfig, manager: TlsPeer
) -> None:
    await manager.push()
    async with run_agent(config):
        waiting = asyncio.create_task(mount_volume(config, wait="60"))
        await poll_until((config.run_dir / "volumes").exists)
        await manager.push(build_service_assignment("red", ("a", 1), uid=61001))
        path = await waiting
        assert (path / "a").read_bytes() == A_1
        await manager.push()
        await poll_until(lambda: not (path / "a").exists())
        again = asyncio.create_task(
            call(config.docker_plugin, "VolumeDriver.Mount", Name="shop_red", ID="2")
        )
        await asyncio.sleep(0.05)
        assert not again.done()
    assert "Mountpoint" not in await again
    assert "volume shop_red is held" in (await again)["Err"]


async def test_invalid_plugin_requests_get_explanatory_errors(
    config: AgentConfig, manager: TlsPeer
) -> None:
    async with run_agent(config):
        socket = config.docker_plugin
        await mount_volume(config)
        create = await call(socket, "VolumeDriver.Create", Name="shop_red", Opts={"service": "x"})
        assert "docker volume rm shop_red" in str(create["Err"])
        same = await call(socket, "VolumeDriver.Create", Name="shop_red", Opts={"service": "red"})
        assert same["Err"] == ""
        gone = await call(socket, "VolumeDriver.Get", Name="none")
        assert "there is no volume 'none'" in str(gone["Err"])
        # After a lost response the engine repeats a call without its body.
        assert "start the container again" in str(
            (await send(socket, "VolumeDriver.Mount", b""))["Err"]
        )
        assert "cannot be read" in str((await send(socket, "VolumeDriver.Get", b"\xff{"))["Err"])
        restart = await call(
            socket,
            "VolumeDriver.Create",
            Name="v",
            Opts={"service": "red", "on-change-restart": "true"},
        )
        assert "--engine-socket" in str(restart["Err"])


async def test_docker_swarm_can_fetch_a_secret_of_a_service_through_the_plugin(
    config: AgentConfig, manager: TlsPeer
) -> None:
    async with run_agent(config):
        await poll_until(lambda: bool(manager.acks))
        socket = config.docker_plugin
        labels = {"strongroom.service": "red"}
        found = await call(socket, "SecretProvider.GetSecret", SecretName="a", SecretLabels=labels)
        assert found == {"Err": "", "Value": "dmFsdWUgb2YgYSB2ZXJzaW9uIDE="}
        other = await call(socket, "SecretProvider.GetSecret", SecretName="a", ServiceName="blue")
        assert "not placed on this node" in str(other["Err"])


async def test_docker_plugin_setting_is_refused_unless_agent_creates_its_own_tmpfs_mounts(
    config: AgentConfig,
):
    from strongroom.agent.config import MountKind
    from strongroom.cluster.protocol.errors import InvalidRequest

    with pytest.raises(InvalidRequest, match="--mounts kernel"):
        replace(config, mounts=MountKind.GIVEN, given_root=config.run_dir)


def _raise_io_error(_mount: object) -> None:
    raise OSError(5, "Input/output error")


def _read_all_files(path: Path) -> bytes:
    return b"".join(entry.read_bytes() for entry in path.rglob("*") if entry.is_file())


CONTAINER = """
mount --bind "$1" /mnt && umount -l "$1"
trap 'echo told >>"$2"' USR1
cat /mnt/a >"$2"; echo >>"$2"
while :; do sleep 0.05; done
"""
"""A script that simulates a container: it mounts the volume and records each SIGUSR1."""


async def test_container_that_uses_a_volume_is_signalled_after_a_secret_rotation(
    config: AgentConfig, manager: TlsPeer, tmp_path: Path
) -> None:
    async with run_agent(config):
        path, output = await mount_volume(config, signal="USR1"), tmp_path / "told"
        first = await asyncio.create_subprocess_exec(
            *("unshare", "--mount", "--pid", "--fork", "--kill-child"),
            *("bash", "-c", CONTAINER, "container", str(path), str(output)),
        )
        try:
            await poll_until(lambda: output.exists() and output.read_bytes() == A_1 + b"\n")
            await manager.push(build_service_assignment("red", ("a", 2), uid=61001))
            await poll_until(lambda: b"told" in output.read_bytes())
            await poll_until(
                lambda: any(report.volumes[0].containers for report in manager.volumes)
            )
            (use,) = manager.volumes[-1].volumes
            assert use.volume == "shop_red"
            assert len(use.containers) == 1
            assert use.error == ""
        finally:
            first.kill()
            await first.wait()
