"""The SPIFFE Workload API over gRPC: streams a service's X.509 certificates and CA bundle.

SPIFFE calls such a certificate an SVID. It is read from the service's tmpfs. There, the `..data`
symlink points to the current set of files (see `agent.mounts.generations`). Each read resolves that
symlink only once, so the certificate always matches the private key.

File permissions decide who may connect. The socket is owned by the service's uid with mode 0600, in
a directory that only the service's group can enter. No two services on a node share a uid.

The API's JWT methods are not implemented, so gRPC rejects them with UNIMPLEMENTED. Source: the
SPIFFE Workload API and X.509-SVID standards.
"""

import asyncio
import os
import socket
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

import grpc
import grpc.aio
import structlog
from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.serialization import Encoding

from strongroom.agent.features.spiffe import spiffe_workload_pb2 as pb
from strongroom.agent.host.bounded_log import BoundedLog
from strongroom.cluster.host.tracebacks import describe_failure
from strongroom.cluster.pki.csr import UNREADABLE
from strongroom.cluster.protocol.errors import AlreadyExists, InvalidRequest, Unavailable
from strongroom.cluster.protocol.identity import SpiffeId
from strongroom.cluster.protocol.wire import CERTIFICATE_TARGETS

log = structlog.get_logger(__name__)

LOOK_PERIOD_S: Final = 0.5
"""The interval at which the service's tmpfs is polled for a new certificate.

A poll reads only one symlink, and also detects that the tmpfs was replaced.
"""


@dataclass(frozen=True, slots=True)
class Svid:
    """A service's SPIFFE id with its certificate chain, private key and CA certificates (DER)."""

    identity: SpiffeId
    chain: bytes
    """The certificate chain, concatenated with the leaf first."""
    key: bytes = field(repr=False)
    """The private key, in PKCS #8."""
    anchors: bytes

    @property
    def trust_domain_id(self) -> str:
        """The trust domain as a `spiffe://` URI, which identifies the CA bundle in responses."""
        return f"spiffe://{self.identity.trust_domain}"


def load_svid(mount: Path) -> Svid:
    """Read a service's certificate, private key and CA certificates from the directory `mount`.

    Raises OSError if a file is missing, and InvalidRequest if a file cannot be parsed.
    """
    generation = mount / (mount / "..data").readlink()
    chain_pem, key_pem, anchors_pem = (
        (generation / target).read_bytes() for target in CERTIFICATE_TARGETS
    )
    try:
        chain = x509.load_pem_x509_certificates(chain_pem)
        key = serialization.load_pem_private_key(key_pem, password=None)
        names = chain[0].extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        (uri,) = names.get_values_for_type(x509.UniformResourceIdentifier)
        anchors = x509.load_pem_x509_certificates(anchors_pem)
    except (*UNREADABLE, x509.ExtensionNotFound):
        raise InvalidRequest("the service's certificate cannot be read") from None
    return Svid(
        identity=SpiffeId.parse(uri),
        chain=_der(chain),
        key=key.private_bytes(
            Encoding.DER, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
        ),
        anchors=_der(anchors),
    )


class SvidFeed:
    """Watches a service's certificate (SVID) in its tmpfs, and lets callers wait for changes."""

    def __init__(self, mount: Path) -> None:
        self._mount = mount
        self._seen: tuple[int, str] | None = None
        self._svid: Svid | None = None
        self._count = 0
        self._log = BoundedLog()
        self._changed = asyncio.Condition()

    async def run(self) -> None:
        """Poll the service's tmpfs for a new certificate, until cancelled."""
        while True:
            await self.look()
            await asyncio.sleep(LOOK_PERIOD_S)

    async def look(self) -> None:
        """Reload the service's certificate if the files in its tmpfs have changed."""
        async with self._changed:
            seen = self._identify_files()
            if self._count and seen == self._seen:
                return
            svid = self._load() if seen is not None else None
            # It may have been replaced while it was read: then the next call reads it again.
            self._seen = seen if svid is not None else None
            if self._count and svid == self._svid:
                return
            self._svid = svid
            self._count += 1
            self._changed.notify_all()
            log.info("svid.changed", present=svid is not None)

    async def next(self, after: int) -> tuple[int, Svid | None]:
        """Wait for the service's certificate to change; return (sequence number, certificate).

        `after` is the sequence number that the previous call returned, or 0 for the first call. The
        certificate is None if the service has no certificate.
        """
        async with self._changed:
            await self._changed.wait_for(lambda: self._count > after)
            return self._count, self._svid

    def _identify_files(self) -> tuple[int, str] | None:
        """Return a value that changes whenever the service's files change, or None on error.

        The value is the tmpfs's device number and the target of the `..data` symlink.
        """
        try:
            return self._mount.stat().st_dev, str((self._mount / "..data").readlink())
        except OSError:
            return None

    def _load(self) -> Svid | None:
        try:
            return load_svid(self._mount)
        except (OSError, InvalidRequest) as error:
            self._log.warning(
                "svid.not_read", reason=type(error).__name__, trace=describe_failure(error)
            )
            return None


def _der(certificates: list[x509.Certificate]) -> bytes:
    return b"".join(certificate.public_bytes(Encoding.DER) for certificate in certificates)


SERVICE: Final = "SpiffeWorkloadAPI"
HEADER: Final = ("workload.spiffe.io", "true")
"""The gRPC header that the SPIFFE standard requires in every request.

It protects against request forgery, because a browser or proxy would not send it.
"""
CONCURRENT_CALLS: Final = 64
GRACE_S: Final = 1.0
_OPTIONS: Final = (("grpc.so_reuseport", 0), ("grpc.max_receive_message_length", 4096))

Context = grpc.aio.ServicerContext[object, object]


class WorkloadApi:
    """Implements the SPIFFE Workload API's gRPC methods with certificates from an `SvidFeed`."""

    def __init__(self, feed: SvidFeed) -> None:
        self._feed = feed

    def handler(self) -> grpc.GenericRpcHandler:
        """Return the handler for the gRPC service `SpiffeWorkloadAPI`."""
        return grpc.method_handlers_generic_handler(
            SERVICE,
            {
                "FetchX509SVID": grpc.unary_stream_rpc_method_handler(
                    self._fetch_svids,
                    request_deserializer=pb.X509SVIDRequest.FromString,
                    response_serializer=pb.X509SVIDResponse.SerializeToString,
                ),
                "FetchX509Bundles": grpc.unary_stream_rpc_method_handler(
                    self._fetch_bundles,
                    request_deserializer=pb.X509BundlesRequest.FromString,
                    response_serializer=pb.X509BundlesResponse.SerializeToString,
                ),
            },
        )

    async def _fetch_svids(
        self, _request: pb.X509SVIDRequest, context: Context
    ) -> AsyncIterator[pb.X509SVIDResponse]:
        async for svid in self._stream_svids(context):
            message = pb.X509SVID(
                spiffe_id=str(svid.identity),
                x509_svid=svid.chain,
                x509_svid_key=svid.key,
                bundle=svid.anchors,
            )
            yield pb.X509SVIDResponse(svids=[message])

    async def _fetch_bundles(
        self, _request: pb.X509BundlesRequest, context: Context
    ) -> AsyncIterator[pb.X509BundlesResponse]:
        async for svid in self._stream_svids(context):
            yield pb.X509BundlesResponse(bundles={svid.trust_domain_id: svid.anchors})

    async def _stream_svids(self, context: Context) -> AsyncIterator[Svid]:
        """Yield the service's current certificate, and then each renewed certificate.

        Aborts the gRPC call if the service has no certificate.
        """
        if HEADER not in {(key, value) for key, value in context.invocation_metadata() or ()}:
            await context.abort(
                grpc.StatusCode.INVALID_ARGUMENT, "the metadata workload.spiffe.io: true is missing"
            )
        await self._feed.look()
        count = 0
        while True:
            count, svid = await self._feed.next(count)
            if svid is None:
                await context.abort(grpc.StatusCode.PERMISSION_DENIED, "no identity issued")
            else:
                yield svid


async def serve(
    mount: Path, path: Path, stop: asyncio.Event, on_bound: Callable[[], None] = lambda: None
) -> None:
    """Serve the SPIFFE Workload API on the Unix socket `path` until `stop` is set.

    The certificate is read from the directory `mount`. The socket is created with mode 0600. Then
    `on_bound` is called, before any request is served. Use it to change the socket's owner and to
    drop privileges.

    Raises AlreadyExists if another process listens on `path`. Raises Unavailable if the socket
    cannot be created.
    """
    _require_free(path)
    feed = SvidFeed(mount)
    server = grpc.aio.server(options=_OPTIONS, maximum_concurrent_rpcs=CONCURRENT_CALLS)
    server.add_generic_rpc_handlers((WorkloadApi(feed).handler(),))
    before = os.umask(0o177)
    try:
        bound = server.add_insecure_port(f"unix:{path}")
    except RuntimeError:
        bound = 0
    finally:
        os.umask(before)
    if not bound:
        raise Unavailable(f"cannot listen on {path}; check the directory and the path's length")
    on_bound()
    async with asyncio.TaskGroup() as group:
        looking = group.create_task(feed.run(), name="svid")
        try:
            await server.start()
            log.info("spiffe.started", socket=str(path))
            await stop.wait()
        finally:
            looking.cancel()
            await server.stop(GRACE_S)
            log.info("spiffe.stopped")


def _require_free(path: Path) -> None:
    with socket.socket(socket.AF_UNIX) as probe:
        try:
            probe.connect(str(path))
        except OSError:
            return
    raise AlreadyExists(f"another process answers on {path}; stop it first")
