"""The agent installs a service's certificate together with its secrets, atomically."""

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
from tests.harness.components.node import start_agent_command, wait_for_exit
from tests.harness.components.running_agent import enrol_agent, run_agent
from tests.harness.fakes.clock import ManualClock
from tests.harness.fakes.scripted_peer import build_service_assignment
from tests.harness.fakes.tls_peer import TlsPeer, serve_peer
from tests.harness.host.mounts import (
    MEMORY_ONLY,
    mount_filesystem,
    reachable_directory,
    unmount_afterwards,
)
from tests.harness.polling import poll_until

pytestmark = pytest.mark.needs_root

RED = "id-red"
LIFE_S = 3_600.0


class CertifyingManager(TlsPeer):
    """A fake manager that issues service certificates on request.

    If a test sets the attribute `refuses` to an error code, it refuses requests with that code.
    """

    refuses: str = ""
    request_count: int = 0
    services_clock: Clock | None = None

    def receive(self, link: int, message: wire.FromAgent) -> list[wire.FromManager]:
        if not isinstance(message, wire.ServiceSigningRequest):
            return super().receive(link, message)
        self.request_count += 1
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
        chain = tuple(cert.public_bytes(Encoding.DER) for cert in (leaf, signer.certificate))
        anchors = (anchor.public_bytes(Encoding.DER),)
        return [wire.ServiceCertificate(message.service_id, chain, anchors, LIFE_S)]


def build_red(
    *files: tuple[str, int], uid: int = 61001, **fields: object
) -> wire.ServiceAssignment:
    made = build_service_assignment("red", *files, uid=uid)
    return msgspec.structs.replace(made, **{"certificate": True, **fields})


@pytest.fixture
def config(tmp_path: Path) -> Iterator[AgentConfig]:
    with reachable_directory() as run_dir, unmount_afterwards(run_dir):
        yield AgentConfig(data_dir=tmp_path / "data", run_dir=run_dir)


@pytest.fixture
def clock() -> ManualClock:
    return ManualClock(Clock().now())


@pytest.fixture
async def manager(config: AgentConfig) -> AsyncIterator[CertifyingManager]:
    made = CertifyingManager(build_red(("a", 1)))
    made.lease_s = 86_400.0
    async with serve_peer(made):
        enrol_agent(config, made)
        yield made


def read(config: AgentConfig, target: str) -> bytes | None:
    try:
        return (config.mount_root / "red" / target).read_bytes()
    except FileNotFoundError:
        return None


def find_last_result(manager: TlsPeer) -> wire.ServiceResult | None:
    """Return the agent's latest report to `manager` on mounting the service `red`, or None."""
    for ack in reversed(manager.acks):
        for result in ack.services:
            if result.service_id == RED:
                return result
    return None


async def fetch_status(config: AgentConfig) -> bytes:
    """Return the agent's status from its control socket."""
    return await asyncio.to_thread(call.call, config.run_dir / "control.sock", "status")


async def wait_for_status(config: AgentConfig, predicate: Callable[[bytes], bool]) -> None:
    """Poll the agent's status until it satisfies the predicate."""

    async def holds() -> bool:
        return predicate(await fetch_status(config))

    await poll_until(holds)


async def advance_until(clock: ManualClock, predicate: Callable[[], bool]) -> None:
    """Advance the clock in steps of five seconds until the predicate is true."""
    async with asyncio.timeout(30):
        while not predicate():
            clock.advance(5.0)
            await asyncio.sleep(0.05)


async def wait_for_mount(config: AgentConfig, manager: TlsPeer) -> None:
    await poll_until(lambda: (found := find_last_result(manager)) is not None and found.error == "")
    assert read(config, "tls.key")


async def test_secret_files_are_not_mounted_until_the_service_certificate_is_issued(
    config: AgentConfig, manager: CertifyingManager, clock: ManualClock
) -> None:
    """Otherwise a program could start with its secrets but without its TLS files. If the manager
    keeps refusing the certificate, the agent must report that as the service's error.
    """
    manager.refuses = "conflict"
    async with run_agent(config, clock):
        await poll_until(lambda: manager.request_count == 1)
        assert read(config, "a") is None
        await advance_until(
            clock,
            lambda: (found := find_last_result(manager)) is not None and "conflict" in found.error,
        )
        assert read(config, "a") is None
        manager.refuses = ""
        await advance_until(clock, lambda: read(config, "tls.key") is not None)
        await wait_for_mount(config, manager)
        assert read(config, "a") == b"value of a version 1"


async def test_tls_private_key_is_readable_only_by_the_service_user(
    config: AgentConfig, manager: CertifyingManager
) -> None:
    """PostgreSQL and its clients refuse a key that a group can read."""
    async with run_agent(config):
        await wait_for_mount(config, manager)
        modes = {
            target: stat.S_IMODE((config.mount_root / "red" / target).stat().st_mode)
            for target in wire.CERTIFICATE_TARGETS
        }
    assert modes == {"tls.crt": 0o440, "tls.key": 0o400, "ca.crt": 0o440}


async def test_failed_certificate_renewal_keeps_files_and_is_retried(
    config: AgentConfig, manager: CertifyingManager, clock: ManualClock
) -> None:
    async with run_agent(config, clock):
        await wait_for_mount(config, manager)
        first = read(config, "tls.key")
        manager.refuses, manager.services_clock = "unavailable", clock
        clock.advance(0.9 * LIFE_S)
        await advance_until(clock, lambda: manager.request_count >= 4)
        assert read(config, "tls.key") == first
        # On a busy machine a response may arrive after its timeout on the manual clock.
        async with asyncio.timeout(30):
            while b"no certificate for service red: unavailable" not in await fetch_status(config):
                clock.advance(5.0)
                await asyncio.sleep(0.2)
        assert read(config, "tls.key") == first
        manager.refuses = ""
        await advance_until(clock, lambda: read(config, "tls.key") != first)
        assert b"no certificate" not in await fetch_status(config)
        assert read(config, "a") == b"value of a version 1"


async def test_exec_warns_of_an_expired_certificate_and_starts_the_program(config, manager, clock):
    command = ("exec", "--run-dir", str(config.run_dir), "--service", "red", "--", "echo", "runs")
    async with run_agent(config, clock):
        await wait_for_mount(config, manager)
        assert (await wait_for_exit(await start_agent_command(*command))).stderr == ""
        manager.refuses = "unavailable"
        clock.jump(clock.now() + timedelta(hours=2))
        await wait_for_status(config, lambda reported: b"the present certificate" in reported)
        done = await wait_for_exit(await start_agent_command(*command))
    assert done.code == 0
    assert done.stdout == "runs\n"
    assert "has expired" in done.stderr
    assert f"{clock.now():%FT%TZ}" in done.stderr


async def test_certificate_error_is_cleared_when_service_no_longer_requests_a_certificate(
    config: AgentConfig, manager: CertifyingManager, clock: ManualClock
) -> None:
    async with run_agent(config, clock):
        await wait_for_mount(config, manager)
        manager.refuses = "permission_denied"
        clock.advance(0.9 * LIFE_S)
        await advance_until(clock, lambda: manager.request_count >= 4)
        await wait_for_status(
            config, lambda reported: b"no certificate for service red" in reported
        )
        await manager.push(build_red(("a", 1), spec_number=2, certificate=False))
        await poll_until(lambda: read(config, "tls.key") is None)
        await wait_for_status(config, lambda reported: b"no certificate" not in reported)


async def test_agent_reports_an_error_when_certificate_requests_keep_timing_out(
    config: AgentConfig,
):
    """A certificate request that no manager responds to counts as a failure, like a refused one.
    Once the node has wiped all its secrets, it needs no certificate, so the error must be cleared.
    """
    table = MountTable(config)
    installer = CertificateInstaller("lab.example", table, lambda: 0.0, config.run_dir)
    installer.follow([build_red(("a", 1))], 0.0)
    found = []
    for now_s in (0.0, 100.0, 200.0):
        assert len(installer.due(now_s)) == 1
        found.append(list(table.certificate_faults.values()))
    reported = "no certificate for service red: no manager answers; the agent asks again"
    assert found == [[], [], [reported]]
    table.wipe_all()
    assert table.certificate_faults == {}


async def test_secret_rotation_leaves_certificate_unchanged(
    config: AgentConfig, manager: CertifyingManager, clock: ManualClock
) -> None:
    async with run_agent(config, clock):
        await wait_for_mount(config, manager)
        before = [read(config, target) for target in wire.CERTIFICATE_TARGETS]
        await manager.push(build_red(("a", 2)))
        await poll_until(lambda: read(config, "a") == b"value of a version 2")
        assert [read(config, target) for target in wire.CERTIFICATE_TARGETS] == before


async def test_service_update_that_adds_a_certificate_is_applied_only_once_certificate_is_issued(
    config: AgentConfig, manager: CertifyingManager, clock: ManualClock
) -> None:
    manager.refuses = "unavailable"
    manager.assign(build_red(("a", 1), certificate=False))
    async with run_agent(config, clock):
        await poll_until(lambda: read(config, "a") is not None)
        await manager.push(build_red(("a", 2), spec_number=2))
        await poll_until(lambda: manager.request_count == 1)
        assert read(config, "a") == b"value of a version 1"
        reported = find_last_result(manager)
        assert reported is not None
        assert reported.spec_number == 1, "the change is not carried out yet"
        manager.refuses = ""
        await advance_until(clock, lambda: read(config, "a") == b"value of a version 2")
        await poll_until(
            lambda: (found := find_last_result(manager)) is not None and found.spec_number == 2
        )
        assert read(config, "tls.crt")
        await manager.push(build_red(("a", 2), spec_number=3, certificate=False))
        await poll_until(lambda: read(config, "tls.key") is None)


async def test_changing_service_uid_keeps_the_certificate_and_changes_its_file_owner(
    config: AgentConfig, manager: CertifyingManager, clock: ManualClock
) -> None:
    async with run_agent(config, clock):
        await wait_for_mount(config, manager)
        before = read(config, "tls.key")
        await manager.push(build_red(("a", 1), uid=61009))
        path = config.mount_root / "red" / "tls.key"
        await poll_until(lambda: path.exists() and path.stat().st_uid == 61009)
        assert read(config, "tls.key") == before
    assert manager.request_count == 1


async def test_service_keeps_its_tls_key_when_an_expired_secret_is_wiped(
    config: AgentConfig, manager: CertifyingManager, clock: ManualClock
) -> None:
    leased = build_service_assignment("red", ("a", 1), uid=61001, wipe=True)
    manager.assign(msgspec.structs.replace(leased, certificate=True))
    manager.lease_s = 60.0
    async with run_agent(config, clock):
        await wait_for_mount(config, manager)
        before = read(config, "tls.key")
        manager.grants_leases = False
        clock.advance(120.0)
        await poll_until(lambda: read(config, "a") is None)
        assert read(config, "tls.key") == before


async def test_node_eviction_removes_the_mount_that_contains_the_service_private_key(
    config: AgentConfig, manager: CertifyingManager, clock: ManualClock
) -> None:
    async with run_agent(config, clock):
        await wait_for_mount(config, manager)
        await manager.broadcast(wire.Wipe("evicted"))
        await poll_until(lambda: not (config.mount_root / "red").exists())


async def test_restarted_agent_keeps_certificate_until_it_gets_a_new_one(
    config: AgentConfig, manager: CertifyingManager, clock: ManualClock
) -> None:
    async with run_agent(config, clock):
        await wait_for_mount(config, manager)
    before = read(config, "tls.key")
    manager.refuses = "unavailable"
    async with run_agent(config, clock):
        await poll_until(lambda: manager.request_count == 2)
        assert read(config, "tls.key") == before
        manager.refuses = ""
        await advance_until(clock, lambda: read(config, "tls.key") != before)


@pytest.mark.threat("T-15")
async def test_secret_named_tls_key_is_refused_if_service_has_certificate(
    config: AgentConfig, manager: CertifyingManager, clock: ManualClock
) -> None:
    manager.assign(build_red(("tls.key", 1)))
    async with run_agent(config, clock):
        await poll_until(
            lambda: (found := find_last_result(manager)) is not None and "target" in found.error
        )
        assert read(config, "tls.key") is None


async def test_private_key_in_premounted_volume_is_readable_by_the_group_of_the_volume(
    tmp_path: Path, clock: ManualClock
) -> None:
    options = f"{MEMORY_ONLY},mode=2750,gid=61002"
    with reachable_directory() as base, unmount_afterwards(base / "volumes") as root:
        mount_filesystem(root / "red", "tmpfs", options)
        config = AgentConfig(
            data_dir=tmp_path / "data", run_dir=base / "run", mounts=MountKind.GIVEN,
            given_root=root,
        )  # fmt: skip
        made = CertifyingManager(build_red(("a", 1)))
        made.lease_s = 86_400.0
        async with serve_peer(made):
            enrol_agent(config, made)
            async with run_agent(config, clock):
                await wait_for_mount(config, made)
                first = read(config, "tls.key")
                clock.advance(0.9 * LIFE_S)
                await poll_until(lambda: read(config, "tls.key") != first)
                found = (root / "red" / "tls.key").stat()
                assert found.st_gid == 61002
                assert stat.S_IMODE(found.st_mode) == 0o440
