"""The whole agent with its data directory on a full file system."""

import asyncio
import json
import shutil
from contextlib import suppress
from datetime import timedelta

import pytest

from strongroom.agent.config import AgentConfig
from strongroom.agent.membership.identity import DataDirectory
from strongroom.agent.membership.trust import TrustHandover
from strongroom.agent.session.pending_writes import RETRY_S
from strongroom.agent.workload.call import call
from strongroom.cluster.host.system import Clock
from strongroom.cluster.protocol import wire
from tests.harness.components.running_agent import enrol_agent, run_agent
from tests.harness.fakes.clock import ManualClock
from tests.harness.fakes.scripted_peer import build_service_assignment
from tests.harness.fakes.tls_peer import TlsPeer, serve_peer
from tests.harness.host.mounts import mount_filesystem, reachable_directory, unmount_afterwards
from tests.harness.polling import poll_until

pytestmark = pytest.mark.needs_root


@pytest.fixture
def config():
    with reachable_directory() as base, unmount_afterwards(base):
        data_dir = mount_filesystem(base / "data", "tmpfs", "size=64k,mode=700")
        run_dir = mount_filesystem(base / "run", "tmpfs", "size=64k,mode=711")
        yield AgentConfig(data_dir=data_dir, run_dir=run_dir)


@pytest.fixture
async def manager(config):
    async with serve_peer(TlsPeer(build_service_assignment("red", ("a", 1), uid=61001))) as peer:
        peer.lease_s = 86_400.0  # the clock's jumps end no lease
        enrol_agent(config, peer)
        yield peer


@pytest.fixture
def clock():
    return ManualClock(Clock().now())


@pytest.fixture
def data(config):
    return DataDirectory(config.data_dir)


def fill_disk(directory, *, spare_bytes=0):
    filler = directory / "filler"
    filler.write_bytes(bytes(shutil.disk_usage(directory).free - spare_bytes))
    return filler


def read_secret(config):
    with suppress(FileNotFoundError):
        return (config.mount_root / "red" / "a").read_bytes()
    return None


async def wait_for_status(config, field, text):
    """Wait until a field of the agent's status contains `text`, or is empty if `text` is empty."""
    async with asyncio.timeout(30):
        while True:
            with suppress(OSError):  # it does not listen yet
                status = await asyncio.to_thread(call, config.run_dir / "control.sock", "status")
                found = json.loads(status)[field]
                if text in found and bool(text) == bool(found):
                    return
            await asyncio.sleep(0.02)


async def free_space(config, filler, clock):
    filler.unlink()
    clock.advance(RETRY_S)
    await wait_for_status(config, "write_failure", "")


@pytest.mark.parametrize("directory", ["data_dir", "run_dir"])
async def test_secrets_are_delivered_and_removed_while_disk_is_full(
    config, manager, clock, directory
):
    filler = fill_disk(getattr(config, directory))
    async with run_agent(config, clock):
        await poll_until(lambda: read_secret(config) == b"value of a version 1")
        await manager.push(build_service_assignment("red", ("a", 2), uid=61001))
        await poll_until(lambda: read_secret(config) == b"value of a version 2")
        await manager.push()
        await poll_until(lambda: read_secret(config) is None)
        await wait_for_status(config, "write_failure", f"{filler.parent} is full")
        await free_space(config, filler, clock)
    assert DataDirectory(config.data_dir).load_highest() == manager.acks[-1].revision
    assert (config.run_dir / "lease.json").exists()


async def test_agent_saves_the_newest_store_revision_it_has_seen_even_on_a_full_disk(
    config, manager, data
):
    async with run_agent(config):
        await poll_until(lambda: len(manager.acks) == 1)
        fill_disk(config.data_dir)
        await manager.push(build_service_assignment("red", ("a", 2), uid=61001))
        await poll_until(lambda: len(manager.acks) == 2)
    assert data.load_highest() == manager.acks[1].revision != manager.acks[0].revision


async def test_new_manager_addresses_are_saved_once_disk_has_space(config, manager, clock, data):
    async with run_agent(config, clock):
        await poll_until(lambda: bool(manager.acks))
        filler = fill_disk(config.data_dir)
        await manager.broadcast(wire.Managers(("127.0.0.2:7443",), ("127.0.0.2:7444",)))
        await wait_for_status(config, "write_failure", "is full")
        await free_space(config, filler, clock)
    assert data.fetch_identity().managers == ("127.0.0.2:7443",)


@pytest.mark.parametrize(("spare_bytes", "issued"), [(0, 0), (4096, 1)], ids=["key", "certificate"])
async def test_certificate_renewal_waits_for_disk_space(
    config, manager, clock, data, spare_bytes, issued
):
    old = data.fetch_identity().chain
    async with run_agent(config, clock):
        await poll_until(lambda: bool(manager.acks))
        filler = fill_disk(config.data_dir, spare_bytes=spare_bytes)
        clock.advance(timedelta(minutes=55))
        await wait_for_status(config, "write_failure", "is full")
        await manager.push(build_service_assignment("red", ("a", 2), uid=61001))
        await poll_until(lambda: read_secret(config) == b"value of a version 2")
        assert manager.renewals == issued
        assert data.fetch_identity().chain == old
        await free_space(config, filler, clock)
        await poll_until(lambda: data.fetch_identity().chain != old)
    assert manager.renewals == 1


async def test_node_with_expired_certificate_reports_full_disk_and_rejoins_once_space_is_freed(
    config, manager
):
    manager.issues_at = ManualClock(Clock().now() - timedelta(hours=2))
    enrol_agent(config, manager)
    manager.issues_at = Clock()
    filler = fill_disk(config.data_dir)
    async with run_agent(config):
        await wait_for_status(config, "last_error", f"{config.data_dir} is full")
        filler.unlink()
        await poll_until(lambda: read_secret(config) is not None)


async def test_installing_a_manually_obtained_node_certificate_waits_for_disk_space(
    config, manager, clock, data
):
    """An operator obtains such a certificate with `strongroom-agent trust`."""
    trusted, handover = manager.identity(), DataDirectory(config.data_dir / "trust")
    handover.prepare()
    handover.save_highest(wire.RevisionPair(0, "", 0))
    handover.save_identity(trusted)
    filler = fill_disk(config.data_dir)
    async with run_agent(config, clock):
        await poll_until(lambda: read_secret(config) is not None)
        assert TrustHandover(data).is_pending
        await free_space(config, filler, clock)
    assert data.fetch_identity().chain == trusted.chain
