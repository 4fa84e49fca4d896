"""Tests the whole agent against a fake manager, with real mounts, sockets and mutual TLS."""

import asyncio
import stat
from collections.abc import AsyncIterator, Iterator
from datetime import timedelta
from pathlib import Path

import pytest

from strongroom.agent.config import AgentConfig
from strongroom.agent.main import TICK_S, Agent
from strongroom.agent.membership.identity import DataDirectory
from strongroom.agent.workload import call
from strongroom.cluster.host.system import Clock, Entropy
from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.errors import AlreadyExists, NotFound
from tests.harness.components.running_agent import enrol_agent, run_agent
from tests.harness.fakes.clock import ManualClock
from tests.harness.fakes.scripted_peer import build_service_assignment
from tests.harness.fakes.tls_peer import TlsPeer, serve_peer
from tests.harness.host.mounts import reachable_directory, unmount_afterwards
from tests.harness.polling import poll_until

pytestmark = pytest.mark.needs_root

RED = "id-red"
ASSIGNED = build_service_assignment("red", ("a", 1), ("b", 1), uid=61001)


@pytest.fixture
def config(tmp_path: Path) -> Iterator[AgentConfig]:
    with reachable_directory() as run_dir, unmount_afterwards(run_dir):
        yield AgentConfig(data_dir=tmp_path / "data", run_dir=run_dir)


@pytest.fixture
async def manager() -> AsyncIterator[TlsPeer]:
    async with serve_peer(TlsPeer(ASSIGNED)) as running:
        yield running


def read_secret(config: AgentConfig, target: str, name: str = "red") -> bytes | None:
    try:
        return (config.mount_root / name / target).read_bytes()
    except FileNotFoundError:
        return None


async def test_agent_writes_an_assigned_secret_to_its_file_and_acknowledges_it(
    config: AgentConfig, manager: TlsPeer
) -> None:
    enrol_agent(config, manager)
    async with run_agent(config):
        await poll_until(lambda: bool(manager.acks))
        assert read_secret(config, "a") == b"value of a version 1"
        found = (config.mount_root / "red" / "a").stat()
        assert found.st_uid == 61001
        assert stat.S_IMODE(found.st_mode) == 0o440
        (result,) = manager.acks[-1].services
        assert result.error == ""
        assert len(result.mounted) == 2


async def test_rotating_one_secret_leaves_the_other_secret_of_the_service_unchanged(
    config: AgentConfig, manager: TlsPeer
) -> None:
    enrol_agent(config, manager)
    async with run_agent(config):
        await poll_until(lambda: bool(manager.acks))
        await manager.push(build_service_assignment("red", ("a", 2), ("b", 1), uid=61001))
        await poll_until(lambda: len(manager.acks) == 2)
        assert read_secret(config, "a") == b"value of a version 2"
        assert read_secret(config, "b") == b"value of b version 1"


async def test_agent_deletes_the_secret_files_of_a_removed_service(
    config: AgentConfig, manager: TlsPeer
):
    enrol_agent(config, manager)
    async with run_agent(config):
        await poll_until(lambda: bool(manager.acks))
        # The value of a is in red's mount only, and red goes as blue comes.
        await manager.push(build_service_assignment("blue", ("a", 1), uid=61002))
        await poll_until(lambda: len(manager.acks) == 2)
        assert read_secret(config, "a") is None
        assert read_secret(config, "a", "blue") == b"value of a version 1"
        assert manager.acks[-1].dropped == (RED,)


async def test_restarted_agent_reuses_existing_mounts_without_fetching_secret_values_again(
    config: AgentConfig, manager: TlsPeer
) -> None:
    enrol_agent(config, manager)
    async with run_agent(config):
        await poll_until(lambda: bool(manager.acks))
    before = (config.mount_root / "red" / "a").stat()
    manager.sent.clear()
    async with run_agent(config):
        await poll_until(lambda: len(manager.acks) == 2)
        after = (config.mount_root / "red" / "a").stat()
    assert before.st_ino == after.st_ino
    assert before.st_dev == after.st_dev
    assert [m.values for m in manager.sent if isinstance(m, wire.Values)] == [()]


async def test_files_stay_when_manager_connection_is_lost(config: AgentConfig, manager: TlsPeer):
    enrol_agent(config, manager)
    async with run_agent(config):
        await poll_until(lambda: bool(manager.acks))
        await manager.cut()
        await poll_until(lambda: len(manager.peers) == 2)
        assert read_secret(config, "a") == b"value of a version 1"


async def test_agent_wipes_secret_files_before_it_acknowledges_the_eviction_of_its_node(
    config: AgentConfig, manager: TlsPeer
) -> None:
    enrol_agent(config, manager)
    async with run_agent(config) as messages:
        await poll_until(lambda: bool(manager.acks))
        left: list[bool] = []
        receive = manager.receive

        def note(link: int, message: wire.FromAgent) -> list[wire.FromManager]:
            if isinstance(message, wire.Ack):
                left.append((config.mount_root / "red").exists())
            return receive(link, message)

        manager.receive = note  # type: ignore[method-assign]
        await manager.broadcast(wire.Wipe("evicted"))
        await poll_until(lambda: bool(left))
        assert left == [False]
        (advice,) = messages
        assert f"delete {config.data_dir}, run `strongroom-agent join`" in advice


async def test_agent_reconnects_to_the_manager_after_renewing_the_node_certificate(
    config: AgentConfig, manager: TlsPeer
) -> None:
    clock = ManualClock(Clock().now())
    manager.lease_s = 86_400.0  # the clock's jump is for the certificate alone
    enrol_agent(config, manager)
    old = DataDirectory(config.data_dir).fetch_identity()
    async with run_agent(config, clock):
        await poll_until(lambda: bool(manager.acks))
        clock.advance(timedelta(minutes=55))
        await poll_until(lambda: len(manager.sessions) == 1 and len(manager.peers) == 2)
        await poll_until(lambda: len(manager.acks) >= 2)
    new = DataDirectory(config.data_dir).fetch_identity()
    assert manager.renewals == 1
    assert manager.peers[0] != manager.peers[1]
    assert new.key.private_numbers() != old.key.private_numbers()
    assert read_secret(config, "a") == b"value of a version 1"


async def test_node_with_expired_certificate_rejoins_using_its_old_key(
    config: AgentConfig, manager: TlsPeer
) -> None:
    manager.issues_at = ManualClock(Clock().now() - timedelta(hours=2))
    enrol_agent(config, manager)
    manager.issues_at = Clock()
    async with run_agent(config):
        await poll_until(lambda: bool(manager.acks))
    assert [sorted(joined) for joined in manager.joins] == [["certificate", "csr", "signature"]]


async def test_removed_node_wipes_its_secrets_even_if_its_certificate_has_expired(
    config: AgentConfig, manager: TlsPeer
) -> None:
    """A stolen machine may stay offline until its certificate expires. When it reconnects, it must
    still learn that it was removed from the cluster, or it would keep its secrets.
    """
    clock = ManualClock(Clock().now())
    enrol_agent(config, manager)
    async with run_agent(config, clock):
        await poll_until(lambda: read_secret(config, "a") is not None)
    assert read_secret(config, "a") is not None
    manager.has_removed = True
    clock.advance(timedelta(days=9))
    async with run_agent(config, clock):
        await poll_until(lambda: read_secret(config, "a") is None)


async def test_agent_refuses_to_connect_to_a_node_posing_as_a_manager(config: AgentConfig) -> None:
    manager = TlsPeer(ASSIGNED)
    impostor = manager.authority.forge([f"spiffe://{manager.authority.trust_domain}/node/n2"])
    async with serve_peer(manager, impostor):
        enrol_agent(config, manager)
        async with run_agent(config):
            await poll_until(lambda: len(manager.peers) >= 3)
            assert not manager.acks
            assert read_secret(config, "a") is None


async def test_expired_secret_is_wiped_until_a_manager_renews_the_lease(config: AgentConfig):
    assigned = build_service_assignment("red", ("a", 1), uid=61001, wipe=True)
    clock = ManualClock(Clock().now())
    async with serve_peer(TlsPeer(assigned)) as manager:
        enrol_agent(config, manager)
        async with run_agent(config, clock):
            await poll_until(lambda: read_secret(config, "a") is not None)
            manager.grants_leases = False
            clock.advance(120.0)
            await poll_until(lambda: read_secret(config, "a") is None)
            manager.grants_leases = True
            clock.advance(25.0)
            await poll_until(lambda: read_secret(config, "a") == b"value of a version 1")


@pytest.mark.threat("T-33")
async def test_wall_clock_jump_does_not_change_lease_expiry(config: AgentConfig) -> None:
    assigned = build_service_assignment("red", ("a", 1), ("b", 1), uid=61001, leases={"a": 30.0})
    clock = ManualClock(Clock().now())
    async with serve_peer(TlsPeer(assigned)) as manager:
        enrol_agent(config, manager)
        async with run_agent(config, clock):
            await poll_until(lambda: read_secret(config, "a") is not None)
            await poll_until((config.run_dir / "lease.json").exists)
            manager.grants_leases = False
            clock.jump(clock.now() - timedelta(days=365))
            clock.advance(29.0)
            await asyncio.sleep(2 * TICK_S)
            assert read_secret(config, "a") is not None
            clock.advance(1.0)
            await poll_until(lambda: read_secret(config, "a") is None)
            assert read_secret(config, "b") is not None


@pytest.mark.threat("T-33")
async def test_restarted_agent_wipes_only_files_whose_lease_expired(config: AgentConfig) -> None:
    leases = {"a": 30.0, "b": 120.0}
    assigned = build_service_assignment("red", ("a", 1), ("b", 1), uid=61001, leases=leases)
    clock = ManualClock(Clock().now())
    async with serve_peer(TlsPeer(assigned)) as manager:
        enrol_agent(config, manager)
        async with run_agent(config, clock):
            await poll_until(lambda: read_secret(config, "a") is not None)
            await poll_until((config.run_dir / "lease.json").exists)
    assert read_secret(config, "a") is not None
    clock.advance(60.0, asleep=True)
    async with run_agent(config, clock):
        await poll_until(lambda: read_secret(config, "a") is None)
        assert read_secret(config, "b") == b"value of b version 1"


async def test_agent_started_after_lease_expiry_wipes_files_without_manager(config: AgentConfig):
    assigned = build_service_assignment("red", ("a", 1), ("b", 1), uid=61001, wipe=True)
    clock = ManualClock(Clock().now())
    async with serve_peer(TlsPeer(assigned)) as manager:
        enrol_agent(config, manager)
        async with run_agent(config, clock):
            await poll_until(lambda: read_secret(config, "a") is not None)
    assert read_secret(config, "a") is not None
    clock.advance(3600.0, asleep=True)
    async with run_agent(config, clock):
        await poll_until(lambda: read_secret(config, "a") is None)


async def test_control_socket_reports_service_and_agent_status(
    config: AgentConfig, manager: TlsPeer
) -> None:
    enrol_agent(config, manager)
    async with run_agent(config):
        await poll_until(lambda: bool(manager.acks))
        control = config.run_dir / "control.sock"
        response = await asyncio.to_thread(call.call, control, "service", "red")
        assert b'"mounted": true' in response
        status = await asyncio.to_thread(call.call, control, "status")
        assert b'"synced": true' in status


async def test_agent_that_never_joined_advises_join_command(config: AgentConfig) -> None:
    with pytest.raises(NotFound, match="strongroom-agent join"):
        await Agent(config, Clock(), Entropy()).run(asyncio.Event())


async def test_second_agent_on_the_same_data_directory_is_refused(
    config: AgentConfig, manager: TlsPeer
) -> None:
    enrol_agent(config, manager)
    async with run_agent(config):
        await poll_until(lambda: bool(manager.acks))
        with pytest.raises(AlreadyExists):
            await Agent(config, Clock(), Entropy()).run(asyncio.Event())
