"""Runs a cluster of real etcd members on loopback, which tests can kill, freeze and restart."""

import asyncio
import contextlib
import functools
import ipaddress
import os
import shutil
import signal
from collections.abc import AsyncIterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path

import grpc.aio
import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from strongroom.cluster.engine.etcd import EtcdEngine
from strongroom.cluster.engine.etcd_channel import STATUS, EtcdChannel
from strongroom.cluster.engine.etcd_member import (
    PEER_NAME,
    EtcdMember,
    MemberSettings,
    check_version,
)
from strongroom.cluster.engine.etcd_pb2 import StatusRequest
from strongroom.cluster.host.system import Clock, Entropy
from strongroom.cluster.protocol.errors import ClusterError
from tests.harness.host.frozen import freeze_process
from tests.harness.network.ports import find_free_ports

TOOLS = Path(__file__).resolve().parents[3] / ".tools"
START_TIMEOUT_S = 60.0


def find_etcd_binaries() -> list[Path]:
    """Return every etcd that managers accept, in the order of tools/find_etcd.sh: the one on PATH,
    then those that `make tools` unpacked."""
    on_path = shutil.which("etcd") or shutil.which("/usr/sbin/etcd")
    found = [*([Path(on_path)] if on_path else []), *sorted(TOOLS.glob("etcd-*/usr/bin/etcd"))]
    return [program for program in dict.fromkeys(found) if _is_accepted(program)]


@functools.cache
def _is_accepted(program: Path) -> bool:
    # In a thread, because the caller may be in an event loop already.
    with ThreadPoolExecutor(1) as thread:
        return thread.submit(asyncio.run, check_version(program)).exception() is None


def require_etcd() -> Path:
    """Return one etcd program, or skip the test (conftest fails skips in CI)."""
    found = find_etcd_binaries()
    if not found:
        pytest.skip("no etcd; `make tools` says how to get it")
    return found[0]


def build_etcd_params() -> list[object]:
    """Return one pytest parameter for each installed etcd version, or one that skips the test.

    All but the first are marked `long`, and run in the `variants` part of the test suite.
    """
    found = find_etcd_binaries()
    if not found:
        skip = pytest.mark.skip(reason="no etcd; `make tools` says how to get it")
        return [pytest.param(Path("etcd"), id="etcd", marks=skip)]
    return [
        pytest.param(program, id=_get_version_name(program), marks=[pytest.mark.long] if at else [])
        for at, program in enumerate(found)
    ]


def _get_version_name(program: Path) -> str:
    return program.parts[-4] if TOOLS in program.parents else "etcd"


class PeerCa:
    """A certificate authority that issues the TLS certificates of etcd members."""

    def __init__(self, address: str = "127.0.0.1") -> None:
        """`address` is the IP address in each issued certificate."""
        self._address = ipaddress.IPv4Address(address)
        self._key = ec.generate_private_key(ec.SECP256R1())
        self._name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "engine test CA")])
        builder = self._start_certificate(self._name, self._key).add_extension(
            x509.BasicConstraints(ca=True, path_length=0), critical=True
        )
        signs_certificates = x509.KeyUsage(*[False] * 5, True, *[False] * 3)
        builder = builder.add_extension(signs_certificates, critical=True)
        self.certificate = builder.sign(self._key, hashes.SHA256())

    def _start_certificate(
        self, subject: x509.Name, key: ec.EllipticCurvePrivateKey
    ) -> x509.CertificateBuilder:
        now = datetime.now(UTC)
        issuer = x509.AuthorityKeyIdentifier.from_issuer_public_key(self._key.public_key())
        return (
            x509.CertificateBuilder()
            .subject_name(subject)
            .issuer_name(self._name)
            .public_key(key.public_key())
            .serial_number(x509.random_serial_number())
            .not_valid_before(now - timedelta(days=1))
            .not_valid_after(now + timedelta(days=1))
            .add_extension(
                x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False
            )
            .add_extension(issuer, critical=False)
        )

    def write_ca(self, path: Path) -> Path:
        """Write the CA's certificate."""
        path.write_bytes(self.certificate.public_bytes(serialization.Encoding.PEM))
        return path

    def write_leaf(self, path: Path, common_name: str = PEER_NAME) -> Path:
        """Write a certificate and its key into one file of mode 0600."""
        key = ec.generate_private_key(ec.SECP256R1())
        subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, common_name)])
        names = [x509.IPAddress(self._address)]
        usages = [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]
        certificate = (
            self._start_certificate(subject, key)
            .add_extension(x509.SubjectAlternativeName(names), critical=False)
            .add_extension(x509.ExtendedKeyUsage(usages), critical=False)
            .sign(self._key, hashes.SHA256())
        )
        path.touch(mode=0o600)
        path.write_bytes(
            certificate.public_bytes(serialization.Encoding.PEM)
            + key.private_bytes(
                serialization.Encoding.PEM,
                serialization.PrivateFormat.PKCS8,
                serialization.NoEncryption(),
            )
        )
        return path


def find_free_address(host: str = "127.0.0.1") -> str:
    """Return a loopback host:port that was free a moment ago."""
    return f"{host}:{find_free_ports(1)[0]}"


@dataclass(slots=True)
class RunningMember:
    """An etcd process, and a storage engine that is connected to it."""

    member: EtcdMember
    engine: EtcdEngine
    initial: dict[str, str]
    """The peer address of every member by name, as given at this member's first start."""

    @property
    def name(self) -> str:
        """The member's name."""
        return self.member.settings.name

    async def kill(self) -> None:
        """Kill etcd with SIGKILL, and do not restart it."""
        pid = self.member.pid
        assert pid is not None
        os.kill(pid, signal.SIGKILL)
        await self.member.stop()

    async def restart(self) -> None:
        """Restart the etcd member on the same data; its client reconnects by itself."""
        self.member = EtcdMember(self.member.settings)
        await self.member.start(self.initial, "existing")

    def freeze(self) -> None:
        """Suspend etcd with SIGSTOP."""
        assert self.member.pid is not None
        freeze_process(self.member.pid)

    def thaw(self) -> None:
        """Resume etcd after `freeze`."""
        assert self.member.pid is not None
        os.kill(self.member.pid, signal.SIGCONT)

    async def diagnose(self) -> str:
        """Describe the etcd process, its connection and its log, for the report of a failed test.

        If a new connection works but the existing one does not, the fault is in the client and not
        in etcd.
        """
        settings, lines = self.member.settings, [f"{self.name}:"]
        with contextlib.suppress(OSError):
            threads = Path(f"/proc/{self.member.pid}/task").glob("*/wchan")
            lines.append(f"threads wait in {sorted({path.read_text() for path in threads})}")
        new_channel = EtcdChannel(settings.socket_path)
        for kind, channel in (("old", self.engine._channel), ("new", new_channel)):
            try:
                status = await channel.ask(STATUS, StatusRequest(), timeout_s=2)
                lines.append(f"{kind} connection: leader {status.leader:x}")
            except grpc.aio.AioRpcError as error:
                lines.append(f"{kind} connection: {error.details()}")
        await new_channel.close()
        lines += [line[:300] for line in settings.log_path.read_text().splitlines()[-8:]]
        return "\n  ".join(lines)

    async def end(self) -> None:
        """Close the client and kill etcd, because a graceful stop is slow without a quorum."""
        await self.engine.close()
        if self.member.pid is not None:
            with contextlib.suppress(ProcessLookupError):  # it has just ended by itself
                os.kill(self.member.pid, signal.SIGKILL)
        await self.member.stop()


def build_member_settings(
    directory: Path, ca: PeerCa, program: Path, name: str, address: str, quota_bytes: int = 1 << 30
) -> MemberSettings:
    """Return the settings for an etcd member whose files are in `directory`."""
    return MemberSettings(
        name=name,
        program=program,
        data_dir=directory / f"{name}.data",
        run_dir=directory / f"{name}.run",
        peer_listen=address,
        peer_advertise=address,
        cluster_token="test-cluster",
        peer_pem=ca.write_leaf(directory / f"{name}.pem"),
        peer_ca_pem=ca.write_ca(directory / "peer-ca.pem"),
        quota_bytes=quota_bytes,
    )


async def start_member(
    settings: MemberSettings, initial: dict[str, str], state: str = "new"
) -> RunningMember:
    """Start a member and connect to it, without waiting for a quorum."""
    member = EtcdMember(settings)
    await member.start(initial, "new" if state == "new" else "existing")
    engine = await EtcdEngine.connect(
        settings.socket_path, Clock(), Entropy(), quota_bytes=settings.quota_bytes
    )
    return RunningMember(member, engine, initial)


async def wait_until_serving(engine: EtcdEngine) -> None:
    """Wait until a linearizable read succeeds."""
    async with asyncio.timeout(START_TIMEOUT_S):
        while True:
            with contextlib.suppress(ClusterError):
                await engine.barrier()
                return
            await asyncio.sleep(0.05)


@contextlib.asynccontextmanager
async def etcd_cluster(
    directory: Path,
    size: int = 1,
    *,
    program: Path | None = None,
    quota_bytes: int = 1 << 30,
    ca: PeerCa | None = None,
    host: str = "127.0.0.1",
) -> AsyncIterator[list[RunningMember]]:
    """Start `size` members, named m1, m2 and so on, and yield them once they serve requests."""
    authority = ca or PeerCa()
    initial = {f"m{number + 1}": find_free_address(host) for number in range(size)}
    members: list[RunningMember] = []
    try:
        for name, address in initial.items():
            chosen = program or require_etcd()
            settings = build_member_settings(
                directory, authority, chosen, name, address, quota_bytes
            )
            members.append(await start_member(settings, initial))
        for member in members:
            try:
                await wait_until_serving(member.engine)
            except TimeoutError as error:
                error.add_note(f"{member.name} does not serve")
                for started in members:
                    error.add_note(await started.diagnose())
                raise
        yield members
    finally:
        await asyncio.gather(*(member.end() for member in members))


async def find_leader(members: list[RunningMember]) -> RunningMember:
    """Return the Raft leader, according to the first member that responds."""
    async with asyncio.timeout(START_TIMEOUT_S):
        while True:
            for member in members:
                with contextlib.suppress(ClusterError):
                    status = await member.engine.status()
                    for candidate in members:
                        if candidate.name == status.leader:
                            return candidate
            await asyncio.sleep(0.05)
