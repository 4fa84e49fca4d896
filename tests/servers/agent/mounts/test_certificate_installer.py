"""Certificates beside secrets, on real mounts: one set, whole or not at all, whatever fails."""

import asyncio
import stat
from collections.abc import AsyncIterator, Callable, Iterator
from datetime import timedelta
from pathlib import Path

import msgspec
import pytest
from cryptography.hazmat.primitives.serialization import Encoding

from strongroom.agent.config import AgentConfig, MountKind
from strongroom.agent.mounts.certificate_installer import CertificateInstaller
from strongroom.agent.mounts.table import MountTable
from strongroom.agent.workload import call
from strongroom.cluster.host.system import Clock
from strongroom.cluster.pki.ca import issue_leaf, trust_anchor
from strongroom.cluster.pki.csr import check_csr
from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.identity import Kind, SpiffeId
from tests.harness.components.node import finished, start_agent_command
from tests.harness.components.running_agent import enrol, running, until
from tests.harness.fakes.clock import ManualClock
from tests.harness.fakes.scripted_peer import service
from tests.harness.fakes.tls_peer import TlsPeer, served
from tests.harness.host.mounts import (
    MEMORY_ONLY,
    mount_filesystem,
    mounts_taken_away,
    reachable_directory,
)

pytestmark = pytest.mark.needs_root

RED = "id-red"
LIFE_S = 3_600.0


class CertifyingManager(TlsPeer):
    """A scripted peer that signs for services, or refuses to."""

    refuses: str = ""
    asked: int = 0
    services_clock: Clock | None = None

    def receive(self, link: int, message: wire.FromAgent) -> list[wire.FromManager]:
        if not isinstance(message, wire.ServiceSigningRequest):
            return super().receive(link, message)
        self.asked += 1
        if self.refuses:
            return [wire.ServiceCertificateRefused(message.service_id, self.refuses)]
        signer = self.authority.workload
        leaf = issue_leaf(
            signer,
            check_csr(message.csr),
            SpiffeId(self.authority.trust_domain, Kind.SERVICE, "red"),
            timedelta(seconds=LIFE_S),
            self.services_clock or self.issues_at,
            self.authority.entropy,
        )
        anchor = trust_anchor(signer, self.authority.entropy)
        chain = tuple(one.public_bytes(Encoding.DER) for one in (leaf, signer.certificate))
        anchors = (anchor.public_bytes(Encoding.DER),)
        return [wire.ServiceCertificate(message.service_id, chain, anchors, LIFE_S)]


def red(*files: tuple[str, int], uid: int = 61001, **fields: object) -> wire.ServiceAssignment:
    made = service("red", *files, uid=uid)
    return msgspec.structs.replace(made, **{"certificate": True, **fields})


@pytest.fixture
def config(tmp_path: Path) -> Iterator[AgentConfig]:
    with reachable_directory() as run_dir, mounts_taken_away(run_dir):
        yield AgentConfig(data_dir=tmp_path / "data", run_dir=run_dir)


@pytest.fixture
def clock() -> ManualClock:
    return ManualClock(Clock().now())


@pytest.fixture
async def manager(config: AgentConfig) -> AsyncIterator[CertifyingManager]:
    made = CertifyingManager(red(("a", 1)))
    made.lease_s = 86_400.0
    async with served(made):
        enrol(config, made)
        yield made


def read(config: AgentConfig, target: str) -> bytes | None:
    try:
        return (config.mount_root / "red" / target).read_bytes()
    except FileNotFoundError:
        return None


def result(manager: TlsPeer) -> wire.ServiceResult | None:
    """Return what the agent reported last of red."""
    for ack in reversed(manager.acks):
        for one in ack.services:
            if one.service_id == RED:
                return one
    return None


async def status(config: AgentConfig) -> bytes:
    """Return what the agent tells root."""
    return await asyncio.to_thread(call.call, config.run_dir / "control.sock", "status")


async def until_status(config: AgentConfig, true: Callable[[bytes], bool]) -> None:
    """Wait until what the agent tells root is so."""
    async with asyncio.timeout(30):
        while not true(await status(config)):  # noqa: ASYNC110  # it tells who asks
            await asyncio.sleep(0.05)


async def pass_until(clock: ManualClock, true: Callable[[], bool]) -> None:
    """Let time pass, a few seconds at a glance, until something holds."""
    async with asyncio.timeout(30):
        while not true():
            clock.advance(5.0)
            await asyncio.sleep(0.05)


async def mounted(config: AgentConfig, manager: TlsPeer) -> None:
    await until(lambda: (found := result(manager)) is not None and found.error == "")
    assert read(config, "tls.key")


async def test_first_set_waits_for_its_certificate(
    config: AgentConfig, manager: CertifyingManager, clock: ManualClock
) -> None:
    """Nothing is there before; the managers hear why once it lasts."""
    manager.refuses = "conflict"
    async with running(config, clock):
        await until(lambda: manager.asked == 1)
        assert read(config, "a") is None
        await pass_until(
            clock, lambda: (found := result(manager)) is not None and "conflict" in found.error
        )
        assert read(config, "a") is None
        manager.refuses = ""
        await pass_until(clock, lambda: read(config, "tls.key") is not None)
        await mounted(config, manager)
        assert read(config, "a") == b"value of a version 1"


async def test_key_is_readable_by_the_service_alone(
    config: AgentConfig, manager: CertifyingManager
) -> None:
    """PostgreSQL and its clients refuse a key that a group can read."""
    async with running(config):
        await mounted(config, manager)
        modes = {
            target: stat.S_IMODE((config.mount_root / "red" / target).stat().st_mode)
            for target in wire.CERTIFICATE_TARGETS
        }
    assert modes == {"tls.crt": 0o440, "tls.key": 0o400, "ca.crt": 0o440}


async def test_failed_renewal_leaves_the_set_and_is_made_up_for(
    config: AgentConfig, manager: CertifyingManager, clock: ManualClock
) -> None:
    async with running(config, clock):
        await mounted(config, manager)
        first = read(config, "tls.key")
        manager.refuses, manager.services_clock = "unavailable", clock
        clock.advance(0.9 * LIFE_S)
        await pass_until(clock, lambda: manager.asked >= 4)
        assert read(config, "tls.key") == first
        # On a busy machine an answer may come after the seconds that it had on this clock.
        async with asyncio.timeout(30):
            while b"no certificate for service red: unavailable" not in await status(config):
                clock.advance(5.0)
                await asyncio.sleep(0.2)
        assert read(config, "tls.key") == first
        manager.refuses = ""
        await pass_until(clock, lambda: read(config, "tls.key") != first)
        assert b"no certificate" not in await status(config)
        assert read(config, "a") == b"value of a version 1"


async def test_exec_warns_of_an_expired_certificate_and_starts_the_program(config, manager, clock):
    command = ("exec", "--run-dir", str(config.run_dir), "--service", "red", "--", "echo", "runs")
    async with running(config, clock):
        await mounted(config, manager)
        assert (await finished(await start_agent_command(*command))).stderr == ""
        manager.refuses = "unavailable"
        clock.jump(clock.now() + timedelta(hours=2))
        await until_status(config, lambda told: b"the present certificate" in told)
        done = await finished(await start_agent_command(*command))
    assert done.code == 0
    assert done.stdout == "runs\n"
    assert "has expired" in done.stderr
    assert f"{clock.now():%FT%TZ}" in done.stderr


async def test_no_fault_is_left_of_a_service_that_wants_no_certificate_any_more(
    config: AgentConfig, manager: CertifyingManager, clock: ManualClock
) -> None:
    async with running(config, clock):
        await mounted(config, manager)
        manager.refuses = "permission_denied"
        clock.advance(0.9 * LIFE_S)
        await pass_until(clock, lambda: manager.asked >= 4)
        await until_status(config, lambda told: b"no certificate for service red" in told)
        await manager.push(red(("a", 1), spec_number=2, certificate=False))
        await until(lambda: read(config, "tls.key") is None)
        await until_status(config, lambda told: b"no certificate" not in told)


async def test_silence_is_a_fault_too_until_the_node_is_wiped(config: AgentConfig) -> None:
    """Requests that no manager answers are counted as those that one refuses."""
    table = MountTable(config)
    installer = CertificateInstaller("lab.example", table, lambda: 0.0, config.run_dir)
    installer.follow([red(("a", 1))], 0.0)
    found = []
    for now_s in (0.0, 100.0, 200.0):
        assert len(installer.due(now_s)) == 1
        found.append(list(table.certificate_faults.values()))
    told = "no certificate for service red: no manager answers; the agent asks again"
    assert found == [[], [], [told]]
    table.wipe_all()
    assert table.certificate_faults == {}


async def test_rotation_beside_it_leaves_the_certificate(
    config: AgentConfig, manager: CertifyingManager, clock: ManualClock
) -> None:
    async with running(config, clock):
        await mounted(config, manager)
        before = [read(config, target) for target in wire.CERTIFICATE_TARGETS]
        await manager.push(red(("a", 2)))
        await until(lambda: read(config, "a") == b"value of a version 2")
        assert [read(config, target) for target in wire.CERTIFICATE_TARGETS] == before


async def test_service_that_gets_one_keeps_its_files_until_it_is_here(
    config: AgentConfig, manager: CertifyingManager, clock: ManualClock
) -> None:
    manager.refuses = "unavailable"
    manager.assign(red(("a", 1), certificate=False))
    async with running(config, clock):
        await until(lambda: read(config, "a") is not None)
        await manager.push(red(("a", 2), spec_number=2))
        await until(lambda: manager.asked == 1)
        assert read(config, "a") == b"value of a version 1"
        told = result(manager)
        assert told is not None
        assert told.spec_number == 1, "the change is not carried out yet"
        manager.refuses = ""
        await pass_until(clock, lambda: read(config, "a") == b"value of a version 2")
        await until(lambda: (found := result(manager)) is not None and found.spec_number == 2)
        assert read(config, "tls.crt")
        await manager.push(red(("a", 2), spec_number=3, certificate=False))
        await until(lambda: read(config, "tls.key") is None)


async def test_set_moves_to_another_owner(
    config: AgentConfig, manager: CertifyingManager, clock: ManualClock
) -> None:
    async with running(config, clock):
        await mounted(config, manager)
        before = read(config, "tls.key")
        await manager.push(red(("a", 1), uid=61009))
        path = config.mount_root / "red" / "tls.key"
        await until(lambda: path.exists() and path.stat().st_uid == 61009)
        assert read(config, "tls.key") == before
    assert manager.asked == 1


async def test_lapsed_lease_takes_secrets_that_say_so_and_leaves_the_certificate(
    config: AgentConfig, manager: CertifyingManager, clock: ManualClock
) -> None:
    leased = service("red", ("a", 1), uid=61001, wipe=True)
    manager.assign(msgspec.structs.replace(leased, certificate=True))
    manager.lease_s = 60.0
    async with running(config, clock):
        await mounted(config, manager)
        before = read(config, "tls.key")
        manager.grants_leases = False
        clock.advance(120.0)
        await until(lambda: read(config, "a") is None)
        assert read(config, "tls.key") == before


async def test_wipe_takes_the_key_too(
    config: AgentConfig, manager: CertifyingManager, clock: ManualClock
) -> None:
    async with running(config, clock):
        await mounted(config, manager)
        await manager.tell(wire.Wipe("evicted"))
        await until(lambda: not (config.mount_root / "red").exists())


async def test_restarted_agent_keeps_the_set_and_asks_for_a_new_key(
    config: AgentConfig, manager: CertifyingManager, clock: ManualClock
) -> None:
    async with running(config, clock):
        await mounted(config, manager)
    before = read(config, "tls.key")
    manager.refuses = "unavailable"
    async with running(config, clock):
        await until(lambda: manager.asked == 2)
        assert read(config, "tls.key") == before
        manager.refuses = ""
        await pass_until(clock, lambda: read(config, "tls.key") != before)


@pytest.mark.threat("T-15")
async def test_node_refuses_a_secret_in_the_certificates_place(
    config: AgentConfig, manager: CertifyingManager, clock: ManualClock
) -> None:
    manager.assign(red(("tls.key", 1)))
    async with running(config, clock):
        await until(lambda: (found := result(manager)) is not None and "target" in found.error)
        assert read(config, "tls.key") is None


async def test_set_in_a_given_volume_is_the_volumes_groups(
    tmp_path: Path, clock: ManualClock
) -> None:
    options = f"{MEMORY_ONLY},mode=2750,gid=61002"
    with reachable_directory() as base, mounts_taken_away(base / "volumes") as root:
        mount_filesystem(root / "red", "tmpfs", options)
        config = AgentConfig(
            data_dir=tmp_path / "data", run_dir=base / "run", mounts=MountKind.GIVEN,
            given_root=root,
        )  # fmt: skip
        made = CertifyingManager(red(("a", 1)))
        made.lease_s = 86_400.0
        async with served(made):
            enrol(config, made)
            async with running(config, clock):
                await mounted(config, made)
                first = read(config, "tls.key")
                clock.advance(0.9 * LIFE_S)
                await until(lambda: read(config, "tls.key") != first)
                found = (root / "red" / "tls.key").stat()
                assert found.st_gid == 61002
                assert stat.S_IMODE(found.st_mode) == 0o440
