"""Tests the SPIFFE Workload API with the `spiffe` client library, a real socket and real files."""

import asyncio
import os
import socket
import stat
import threading
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager
from datetime import timedelta
from pathlib import Path

import grpc
import pytest
from cryptography.hazmat.primitives.serialization import Encoding
from spiffe import SpiffeId as ClientSpiffeId
from spiffe import TrustDomain, WorkloadApiClient, X509Source
from spiffe.workloadapi.errors import FetchX509SvidError

from strongroom.agent.certificates.certificates import Certificates
from strongroom.agent.features.spiffe import spiffe_workload_pb2 as pb
from strongroom.agent.features.spiffe.server import HEADER, SERVICE, load_svid, serve
from strongroom.agent.mounts.generations import Generations, PlainFile
from strongroom.cluster.pki.ca import issue_leaf, trust_anchor
from strongroom.cluster.pki.csr import check_csr
from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.errors import AlreadyExists, InvalidRequest, Unavailable
from strongroom.cluster.protocol.identity import Kind, SpiffeId
from tests.harness.components.authority import TRUST_DOMAIN, ClusterAuthority

NAME = f"spiffe://{TRUST_DOMAIN}/service/red"
RED = wire.ServiceAssignment("id-red", "red", 1000, 1000, 1, (), certificate=True)
TIMEOUT_S = 30.0


class Mount:
    """A stand-in for a service's secrets mount: a plain directory that holds the service's
    certificate files. The files are written and renewed by the same code that the agent uses.
    """

    def __init__(self, directory: Path, cluster: ClusterAuthority) -> None:
        directory.mkdir(exist_ok=True)
        self.path = directory
        self.cluster = cluster
        self._descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
        self._generations = Generations(self._descriptor)
        self._schedule = Certificates(TRUST_DOMAIN, lambda: 0.5)
        self._schedule.follow([RED], 0.0)
        self._now_s = 0.0

    def renew(self) -> int:
        """Replace the certificate files with a new certificate, and return its serial number."""
        self._now_s += 1_000.0
        (request,) = self._schedule.due(self._now_s)
        signer = self.cluster.workload
        leaf = issue_leaf(
            signer,
            check_csr(request.csr),
            SpiffeId(TRUST_DOMAIN, Kind.SERVICE, "red"),
            timedelta(seconds=100),
            self.cluster.clock,
            self.cluster.entropy,
            hosts=("red",),
        )
        chain = tuple(cert.public_bytes(Encoding.DER) for cert in (leaf, signer.certificate))
        anchor = trust_anchor(signer, self.cluster.entropy).public_bytes(Encoding.DER)
        given = wire.ServiceCertificate(request.service_id, chain, (anchor,), 100.0)
        files = self._schedule.accept(given, self._now_s)
        assert files is not None
        plain = [PlainFile(t, c, None, os.getegid(), 0o440) for t, c in files.items()]
        self._generations.publish(plain, b"", os.getegid(), 0o750)
        return leaf.serial_number

    def swap_without_renewal(self) -> None:
        """Update the directory without changing the certificate in it. The agent does this when one
        of the service's other secrets is rotated.
        """
        self._generations.publish([], b"", os.getegid(), 0o750, carried=self._generations.held())

    def clear(self) -> None:
        self._generations.clear()

    def close(self) -> None:
        os.close(self._descriptor)


@pytest.fixture
def mount(tmp_path: Path) -> Iterator[Mount]:
    made = Mount(tmp_path / "mount", ClusterAuthority())
    yield made
    made.close()


@asynccontextmanager
async def run_server(mount: Mount, path: Path) -> AsyncIterator[None]:
    """Run the SPIFFE Workload API server on the Unix socket `path` for the duration of an `async
    with` block. Wait until the socket is bound before entering the block.
    """
    stop, bound = asyncio.Event(), asyncio.Event()
    running = asyncio.create_task(serve(mount.path, path, stop, bound.set))
    try:
        await asyncio.wait_for(bound.wait(), TIMEOUT_S)
        yield
    finally:
        stop.set()
        await asyncio.wait_for(running, TIMEOUT_S)


@pytest.fixture
async def socket_path(tmp_path: Path, mount: Mount) -> AsyncIterator[Path]:
    path = tmp_path / "spiffe.sock"
    async with run_server(mount, path):
        yield path


def build_raw_call(
    channel: grpc.aio.Channel, method: str = "FetchX509SVID"
) -> grpc.aio.UnaryStreamMultiCallable[bytes, pb.X509SVIDResponse]:
    """Return a callable that invokes `method` of the SPIFFE Workload API through plain gRPC. Unlike
    a SPIFFE client library, it does not add the API's mandatory security header.
    """
    return channel.unary_stream(
        f"/{SERVICE}/{method}", response_deserializer=pb.X509SVIDResponse.FromString
    )


async def run_in_thread[T](call: Callable[[], T]) -> T:
    """Run a blocking client call in a thread, with a timeout."""
    async with asyncio.timeout(TIMEOUT_S):
        return await asyncio.to_thread(call)


async def test_client_fetches_the_svid_with_its_key_and_bundle(mount: Mount, socket_path: Path):
    serial = mount.renew()

    def fetch() -> None:
        with WorkloadApiClient(f"unix://{socket_path}") as client:
            svid = client.fetch_x509_svid()
            assert str(svid.spiffe_id) == NAME
            assert svid.leaf.serial_number == serial
            assert svid.leaf.public_key() == svid.private_key.public_key()
            assert len(svid.cert_chain) == 2
            bundles = client.fetch_x509_bundles()
            bundle = bundles.get_bundle_for_trust_domain(TrustDomain(TRUST_DOMAIN))
            assert bundle is not None
            (anchor,) = bundle.x509_authorities
            svid.leaf.verify_directly_issued_by(anchor)

    await run_in_thread(fetch)


async def test_x509_source_gets_one_update_per_certificate_renewal(mount: Mount, socket_path: Path):
    """`X509Source` is the SPIFFE client library's subscription to a service's certificate. It must
    be notified of each new certificate, but not when the agent updates the service's files and the
    certificate stays the same.
    """
    first = mount.renew()
    seen: list[int] = []
    news = threading.Semaphore(0)

    def follow() -> None:
        with X509Source(socket_path=f"unix://{socket_path}", timeout_in_seconds=20) as source:
            seen.append(source.get_x509_context().default_svid.leaf.serial_number)

            def note() -> None:
                seen.append(source.get_x509_context().default_svid.leaf.serial_number)
                news.release()

            source.subscribe_for_updates(note)
            mount.swap_without_renewal()
            for _ in range(2):
                expected = mount.renew()
                assert news.acquire(timeout=TIMEOUT_S)
                assert source.get_x509_context().default_svid.leaf.serial_number == expected
            assert source.get_x509_context().default_svid.spiffe_id == ClientSpiffeId(NAME)

    await run_in_thread(follow)
    assert seen[0] == first
    assert len(seen) == len(set(seen)) == 3


async def test_service_without_a_certificate_gets_no_spiffe_identity(socket_path: Path) -> None:
    def fetch() -> str:
        with (
            WorkloadApiClient(f"unix://{socket_path}") as client,
            pytest.raises(FetchX509SvidError) as refused,
        ):
            client.fetch_x509_svid()
        return str(refused.value)

    assert "no identity issued" in await run_in_thread(fetch)


async def test_svid_stream_ends_when_certificate_is_removed(mount: Mount, socket_path: Path):
    mount.renew()
    async with grpc.aio.insecure_channel(f"unix:{socket_path}") as channel:
        stream = aiter(build_raw_call(channel)(b"", metadata=(HEADER,), timeout=TIMEOUT_S))
        response = await anext(stream)
        assert [svid.spiffe_id for svid in response.svids] == [NAME]
        mount.clear()
        with pytest.raises(grpc.aio.AioRpcError) as ended:
            await anext(stream)
        assert ended.value.code() is grpc.StatusCode.PERMISSION_DENIED


@pytest.mark.threat("T-40")
@pytest.mark.parametrize("method", ["FetchX509SVID", "FetchX509Bundles"])
async def test_call_without_spiffe_security_header_is_refused(
    mount: Mount, socket_path: Path, method: str
) -> None:
    mount.renew()
    async with grpc.aio.insecure_channel(f"unix:{socket_path}") as channel:
        call = build_raw_call(channel, method)
        for metadata in ((), ((HEADER[0], "false"),)):
            with pytest.raises(grpc.aio.AioRpcError) as refused:
                await anext(aiter(call(b"", metadata=metadata, timeout=TIMEOUT_S)))
            assert refused.value.code() is grpc.StatusCode.INVALID_ARGUMENT
        await anext(aiter(call(b"", metadata=(HEADER,), timeout=TIMEOUT_S)))


@pytest.mark.parametrize("method", ["FetchJWTSVID", "FetchJWTBundles", "ValidateJWTSVID"])
async def test_jwt_methods_are_unimplemented(socket_path: Path, method: str) -> None:
    async with grpc.aio.insecure_channel(f"unix:{socket_path}") as channel:
        call: grpc.aio.UnaryUnaryMultiCallable[bytes, bytes]
        call = channel.unary_unary(f"/{SERVICE}/{method}")
        with pytest.raises(grpc.aio.AioRpcError) as refused:
            await call(b"", metadata=(HEADER,), timeout=TIMEOUT_S)
        assert refused.value.code() is grpc.StatusCode.UNIMPLEMENTED


async def test_spiffe_socket_has_mode_0600(socket_path: Path) -> None:
    found = socket_path.stat()
    assert stat.S_ISSOCK(found.st_mode)
    assert stat.S_IMODE(found.st_mode) == 0o600


async def test_stale_socket_of_killed_server_is_replaced(mount: Mount, tmp_path: Path) -> None:
    path = tmp_path / "spiffe.sock"
    with socket.socket(socket.AF_UNIX) as killed:
        killed.bind(str(path))
        killed.listen()
    mount.renew()

    def fetch() -> str:
        with X509Source(socket_path=f"unix://{path}", timeout_in_seconds=20) as source:
            return str(source.get_x509_context().default_svid.spiffe_id)

    async with run_server(mount, path):
        assert await run_in_thread(fetch) == NAME


async def test_second_spiffe_server_does_not_replace_the_socket_of_a_running_server(
    mount: Mount, socket_path: Path
):
    with pytest.raises(AlreadyExists):
        await serve(mount.path, socket_path, asyncio.Event())


async def test_bind_error_includes_the_socket_path(mount: Mount, tmp_path: Path) -> None:
    with pytest.raises(Unavailable, match="nowhere"):
        await serve(mount.path, tmp_path / "nowhere" / "spiffe.sock", asyncio.Event())


def test_private_key_is_not_in_svid_repr(mount: Mount) -> None:
    mount.renew()
    svid = load_svid(mount.path)
    assert str(svid.key) not in repr(svid)
    assert str(svid.identity) == NAME


def test_corrupt_certificate_file_is_refused(mount: Mount) -> None:
    mount.renew()
    generation = mount.path / (mount.path / "..data").readlink()
    (generation / "tls.crt").chmod(0o600)
    (generation / "tls.crt").write_bytes(b"nothing")
    with pytest.raises(InvalidRequest):
        load_svid(mount.path)
