"""The node's identity on disk: key, certificate, trust bundle, managers, and highest revision.

A join token expires, but a node must be able to reconnect after every reboot. Therefore the
agent keeps three files in its data directory, which has mode 0700 and contains no secret of a
service:

    identity.json           the node's key and certificate, the trusted CAs, the managers' addresses
    pending-request.json    a new key and its signing request, until the certificate arrives
    highest-revision.json   the newest state of the store that the node has seen

A crash at any moment must not lock the node out. So the identity is one file that is replaced
atomically, and key and certificate always match. And a new key is saved before its request is sent,
so that a repeated request uses the same key.

The node's private key is generated here, and never leaves the node. Source: ADR 0007.
"""

import os
import ssl
import stat
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from datetime import datetime
from pathlib import Path

import msgspec
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec

from strongroom.agent.host import linux
from strongroom.cluster.host import durable
from strongroom.cluster.pki import csr
from strongroom.cluster.pki.csr import UNREADABLE, is_signed
from strongroom.cluster.pki.trust_bundle import TrustBundle
from strongroom.cluster.protocol import errors
from strongroom.cluster.protocol.identity import Kind, SpiffeId
from strongroom.cluster.protocol.undecodable import UNDECODABLE
from strongroom.cluster.protocol.wire import RevisionPair

_FORMAT = 1
_HIGHEST_BYTES = 256
"""The fixed size of highest-revision.json, which is padded with spaces.

The file fits into one disk sector, and can be overwritten in place when the disk is full.
"""


@dataclass(frozen=True, slots=True)
class AgentIdentity:
    """A node's name, key, certificate, trusted CAs and manager addresses, obtained by joining."""

    name: str
    id: SpiffeId
    key: ec.EllipticCurvePrivateKey = field(repr=False)
    chain: tuple[bytes, ...] = field(repr=False)
    """The node's certificate chain in DER, leaf first."""
    bundle: TrustBundle = field(repr=False)
    """The cluster's CA certificates, used to verify the managers' and this node's certificates."""
    managers: tuple[str, ...]
    join_addresses: tuple[str, ...]

    @property
    def chain_pem(self) -> bytes:
        """The certificate chain as PEM, for TLS."""
        return "".join(ssl.DER_cert_to_PEM_cert(der) for der in self.chain).encode()

    @property
    def key_pem(self) -> bytes:
        """The node's private key as PEM. Use it only for TLS and for saving the identity."""
        return csr.key_to_pem(self.key)

    @property
    def validity(self) -> tuple[datetime, datetime]:
        """The certificate's notBefore and notAfter."""
        leaf = x509.load_der_x509_certificate(self.chain[0])
        return leaf.not_valid_before_utc, leaf.not_valid_after_utc

    def with_certificate(
        self, key: ec.EllipticCurvePrivateKey, chain: tuple[bytes, ...], bundle: TrustBundle
    ) -> AgentIdentity:
        """Return a copy of this identity with a new key, certificate chain and CA bundle.

        The certificate must name this node, and must chain to the root CA in `bundle` through a
        control CA.

        A manager sends the bundle too, so a new root CA proves nothing by itself. In that case the
        node must already trust the control CA's key (ADR 0020). Raises PermissionDenied if any
        check fails.
        """
        if bundle.roots[:1] != self.bundle.roots[:1]:
            check_leaf(chain, key, self.bundle)
        if not bundle.roots:
            raise errors.PermissionDenied("the trust bundle has no root")
        bundle.verify(bundle.root_digest())
        if check_leaf(chain, key, bundle) != self.id:
            raise errors.PermissionDenied("the new certificate names another node; join again")
        return replace(self, key=key, chain=chain, bundle=bundle)


def check_leaf(
    chain: tuple[bytes, ...], key: ec.EllipticCurvePrivateKey, bundle: TrustBundle
) -> SpiffeId:
    """Verify the node certificate at the start of `chain`, and return its SPIFFE id.

    Raises PermissionDenied unless the certificate is for `key`, and was signed by a control CA in
    `bundle`.
    """
    leaf: x509.Certificate | None = None
    public_key: object = None
    with suppress(*UNREADABLE, IndexError):
        leaf = x509.load_der_x509_certificate(chain[0])
        public_key = leaf.public_key()
    if leaf is None or public_key != key.public_key():
        raise errors.PermissionDenied(
            "the certificate received is not for this node's key; ask again"
        )
    if not any(is_signed(leaf, authority) for authority in bundle.control):
        raise errors.PermissionDenied("the certificate received is not from this cluster")
    try:
        names = leaf.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        uris = names.get_values_for_type(x509.UniformResourceIdentifier)
    except UNREADABLE:
        raise errors.PermissionDenied("the certificate received contains no name") from None
    identity = SpiffeId.parse(uris[0] if len(uris) == 1 else "")
    if identity.kind is not Kind.NODE:
        raise errors.PermissionDenied("the certificate received is not a node's")
    return identity


class _StoredIdentity(msgspec.Struct, frozen=True, kw_only=True):
    format: int = _FORMAT
    name: str
    id: str
    key_pem: bytes
    chain: tuple[bytes, ...]
    bundle: TrustBundle
    managers: tuple[str, ...]
    join_addresses: tuple[str, ...]

    def __repr__(self) -> str:
        return f"_StoredIdentity(id={self.id!r})"


@dataclass(frozen=True, slots=True)
class PendingRequest:
    """A node's new private key and signing request, for which no certificate has arrived yet."""

    key: ec.EllipticCurvePrivateKey = field(repr=False)
    csr: bytes


class _StoredRequest(msgspec.Struct, frozen=True, kw_only=True):
    key_pem: bytes
    csr: bytes

    def __repr__(self) -> str:
        return "_StoredRequest()"


class DataDirectory:
    """Reads and writes the files in the agent's data directory. Each write is atomic."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self._identity = path / "identity.json"
        self._request = path / "pending-request.json"
        self._highest = path / "highest-revision.json"

    def prepare(self) -> None:
        """Create the data directory. Raises InvalidRequest if other users can access it."""
        self.path.mkdir(mode=0o700, parents=True, exist_ok=True)
        status = self.path.stat()
        if status.st_uid != os.geteuid() or stat.S_IMODE(status.st_mode) & 0o077:
            raise errors.InvalidRequest(
                f"{self.path} must belong to uid {os.geteuid()} with mode 0700; "
                "fix it or name another"
            )

    @contextmanager
    def locked(self, refusal: str = "") -> Iterator[None]:
        """Lock the data directory, so that two agents cannot overwrite each other's files.

        Raises AlreadyExists if another process holds the lock. `refusal` replaces the default error
        message.
        """
        try:
            descriptor = durable.lock(self.path / "lock")
        except BlockingIOError:
            message = refusal or f"another agent uses {self.path}; stop it first"
            raise errors.AlreadyExists(message) from None
        with linux.closing(descriptor):
            yield

    @property
    def has_identity(self) -> bool:
        """Whether the node's key and certificate are saved in the data directory."""
        return self._identity.exists()

    def remove_identity(self) -> None:
        """Delete the file with the node's key and certificate."""
        durable.remove(self._identity)

    def load_identity(self) -> AgentIdentity | None:
        """Load the node's key and certificate, or return None if the node has not joined.

        Raises IntegrityError if the file is damaged.
        """
        content = durable.read(self._identity)
        if content is None:
            return None
        stored = _decode(content, _StoredIdentity, self._identity)
        return AgentIdentity(
            name=stored.name,
            id=SpiffeId.parse(stored.id),
            key=csr.key_from_pem(stored.key_pem),
            chain=stored.chain,
            bundle=stored.bundle,
            managers=stored.managers,
            join_addresses=stored.join_addresses,
        )

    def fetch_identity(self) -> AgentIdentity:
        """Load the node's key and certificate. Raises NotFound if the node has not joined."""
        identity = self.load_identity()
        if identity is None:
            raise errors.NotFound(
                "this node has not joined; run `strongroom-agent join --manager HOST` with a token "
                "from `strongroom token create --role worker`"
            )
        return identity

    def save_identity(self, identity: AgentIdentity) -> None:
        """Atomically save the node's key, certificate, trusted CAs and manager addresses."""
        stored = _StoredIdentity(
            name=identity.name,
            id=str(identity.id),
            key_pem=identity.key_pem,
            chain=identity.chain,
            bundle=identity.bundle,
            managers=identity.managers,
            join_addresses=identity.join_addresses,
        )
        durable.replace(self._identity, msgspec.json.encode(stored))

    def pending_request(self) -> PendingRequest:
        """Return the saved key and signing request for the node's next certificate.

        If none are saved, they are generated and saved first.
        """
        content = durable.read(self._request)
        if content is not None:
            stored = _decode(content, _StoredRequest, self._request)
            return PendingRequest(csr.key_from_pem(stored.key_pem), stored.csr)
        key = csr.new_key()
        request = _StoredRequest(key_pem=csr.key_to_pem(key), csr=csr.make_csr(key))
        durable.replace(self._request, msgspec.json.encode(request))
        return PendingRequest(key, request.csr)

    def remove_pending_request(self) -> None:
        """Delete the saved signing request. Call this once the new certificate is saved."""
        durable.remove(self._request)

    def load_highest(self) -> RevisionPair | None:
        """Return the highest store revision that this node has accepted, or None if unsaved."""
        content = durable.read(self._highest)
        return None if content is None else _decode(content, RevisionPair, self._highest)

    def save_highest(self, revision: RevisionPair) -> None:
        """Save the highest store revision that this node has accepted.

        A restarted agent uses it to refuse older revisions.

        Raises OSError if the file cannot be replaced atomically. Before raising, it tries to
        overwrite the file in place, which usually works even on a full disk.
        """
        content = msgspec.json.encode(revision).ljust(_HIGHEST_BYTES)
        try:
            durable.replace(self._highest, content)
        except OSError:
            with suppress(OSError), self._highest.open("r+b", buffering=0) as file:
                file.write(content)
                file.truncate()
                os.fsync(file.fileno())
            raise


def _decode[Stored](content: bytes, kind: type[Stored], path: Path) -> Stored:
    try:
        return msgspec.json.decode(content, type=kind)
    except UNDECODABLE:
        raise errors.IntegrityError(
            f"{path} is damaged; remove the data directory and join again"
        ) from None
