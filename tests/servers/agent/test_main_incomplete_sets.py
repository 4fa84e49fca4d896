"""No program starts until all its secret files exist.

The tests cover `exec`, premounted volumes and Docker Swarm.
"""

import asyncio
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from strongroom.agent.config import AgentConfig, MountKind
from strongroom.agent.output import TIMED_OUT
from strongroom.cluster.host.system import Clock
from tests.harness.components.node import start_agent_command, wait_for_exit, wait_until_closed
from tests.harness.components.running_agent import enrol_agent, run_agent
from tests.harness.fakes.clock import ManualClock
from tests.harness.fakes.scripted_peer import build_service_assignment
from tests.harness.fakes.tls_peer import TlsPeer, serve_peer
from tests.harness.host.mounts import mount_filesystem, reachable_directory, unmount_afterwards
from tests.harness.polling import poll_until
from tests.servers.agent.features.volume_plugin.engine import call

pytestmark = pytest.mark.needs_root

WHEN_READY = Path(__file__).parents[3] / "lab/compose/when_ready.sh"
ASSIGNED = build_service_assignment("red", ("a", 1), ("b", 1), uid=61001, leases={"a": None})


@pytest.fixture
def run_dir() -> Iterator[Path]:
    with reachable_directory() as directory, unmount_afterwards(directory):
        yield directory


async def try_exec(run_dir: Path, name: str = "red", wait: str = "0") -> str:
    """Run `ls /run/secrets` as the service `name`, under `strongroom-agent exec`.

    Return the listing, or the error message if the secrets do not arrive within `wait` seconds.
    """
    flags = ("--run-dir", str(run_dir), "--service", name, "--timeout", wait)
    done = await wait_for_exit(
        await start_agent_command("exec", *flags, "--", "ls", "/run/secrets")
    )
    assert (done.code, bool(done.stdout)) in ((0, True), (TIMED_OUT, False))
    return done.stdout or done.stderr


async def fetch_swarm_error(config: AgentConfig, secret: str) -> str:
    request = {"SecretName": secret, "ServiceName": "red"}
    response = await call(config.docker_plugin, "SecretProvider.GetSecret", **request)
    assert bool(response["Err"]) != bool(response.get("Value"))
    return response["Err"]


async def test_agent_refuses_exec_and_docker_swarm_requests_while_secret_files_are_missing(
    run_dir, tmp_path
):
    config = AgentConfig(
        data_dir=tmp_path / "data", run_dir=run_dir, docker_plugin=tmp_path / "plugin.sock"
    )
    clock, leased = ManualClock(Clock().now()), config.mount_root / "red" / "a"
    async with serve_peer(TlsPeer(ASSIGNED)) as manager:
        enrol_agent(config, manager)
        async with run_agent(config, clock):
            await poll_until(leased.exists)
            assert await try_exec(run_dir) == "a\nb\n"
            assert "`strongroom service ls`" in await try_exec(run_dir, "rde")
            manager.grants_leases = False
            clock.advance(120.0)
            await poll_until(lambda: not leased.exists())
            assert "lease has ended" in await try_exec(run_dir)
            assert await fetch_swarm_error(config, "a")
        # The next agent finds a mount with `b` alone, and a manager that still grants no lease.
        acknowledged = len(manager.acks)
        async with run_agent(config, clock):
            await poll_until(lambda: len(manager.acks) > acknowledged)
            assert "lease has ended" in await try_exec(run_dir)
            manager.grants_leases = True
            clock.advance(25.0)
            await poll_until(leased.exists)
            assert await try_exec(run_dir) == "a\nb\n"
            assert not await fetch_swarm_error(config, "a")
            manager.grants_leases = False
            clock.advance(120.0)
            await poll_until(lambda: not leased.exists())
    async with run_agent(config, clock):  # without any manager
        await poll_until((run_dir / "control.sock").exists)
        stderr = await try_exec(run_dir, wait="0.3")
        assert stderr.count("lease has ended") == 2, "when the wait begins, and when it ends"
    subprocess.run(["umount", leased.parent], check=True)  # noqa: ASYNC221  # a reboot
    async with run_agent(config, clock):
        await poll_until((run_dir / "control.sock").exists)
        assert "see `strongroom service ps " in await try_exec(run_dir)
        assert await fetch_swarm_error(config, "b")


async def test_service_that_fails_to_mount_has_no_directory_and_cannot_start(run_dir, tmp_path):
    """An empty directory would let a systemd unit that bind-mounts it start without its secrets."""
    config = AgentConfig(
        data_dir=tmp_path / "data",
        run_dir=run_dir,
        inodes=4,
        docker_plugin=tmp_path / "plugin.sock",
    )
    async with serve_peer(TlsPeer(ASSIGNED)) as manager:
        enrol_agent(config, manager)
        async with run_agent(config):
            await poll_until(lambda: any(ack.services[0].error for ack in manager.acks))
            assert not (config.mount_root / "red").exists()
            failure = manager.acks[-1].services[0].error
            stderr = await try_exec(run_dir, wait="0.3")
            assert "see `strongroom service ps " in stderr
            assert stderr.count(failure) == 2, "when the wait begins, and when it ends"
            misspelt = await try_exec(run_dir, "rde")
            assert "is not placed" in misspelt
            assert "service ps" not in misspelt
            assert failure in await fetch_swarm_error(config, "a")
            export = await start_agent_command("export", "red", "--run-dir", str(run_dir))
            done = await wait_for_exit(export)
            assert done.code == 3
            assert failure in done.stderr


async def start_waiting(file: Path, volume: Path) -> asyncio.subprocess.Process:
    """Start `when_ready.sh`, so that it waits for `file` and then lists the directory `volume`.

    Return the process as soon as it prints that it is waiting.
    """
    pipe = subprocess.PIPE
    process = await asyncio.create_subprocess_exec(
        "sh", WHEN_READY, file, "ls", volume, stdin=pipe, stdout=pipe, stderr=pipe
    )
    assert (await process.stderr.readline()).startswith(b"waiting for")
    return process


async def test_container_startup_script_waits_until_the_volume_has_all_secret_files(
    run_dir, tmp_path
):
    root = run_dir / "given"
    volume = root / "red"
    mount_filesystem(volume, "tmpfs", "size=1m,nr_inodes=64,mode=2750,nosuid,nodev,noexec,noswap")
    config = AgentConfig(
        data_dir=tmp_path / "data", run_dir=run_dir, mounts=MountKind.GIVEN, given_root=root
    )
    clock = ManualClock(Clock().now())
    (volume / "b").write_text("from the image")
    waiting = [await start_waiting(volume / "b", volume), await start_waiting(volume, volume)]
    try:
        (volume / "b").unlink()
        async with serve_peer(TlsPeer(ASSIGNED)) as manager:
            enrol_agent(config, manager)
            async with run_agent(config, clock):
                for process in waiting:
                    done = await wait_for_exit(process)
                    assert done.stdout == "a\nb\n"
                    assert "has arrived" in done.stderr
                manager.grants_leases = False
                clock.advance(120.0)
                await poll_until(lambda: not (volume / "a").exists())
                waiting.append(await start_waiting(volume / "b", volume))
                manager.grants_leases = True
                clock.advance(25.0)
                assert (await wait_for_exit(waiting[-1])).stdout == "a\nb\n"
    finally:
        for process in waiting:
            if process.returncode is None:
                process.kill()
                await wait_until_closed(process)
