"""Creates and verifies signed audit checkpoint files.

A checkpoint records where the audit log ended at one revision. `strongroom audit verify` compares
it with the current log. Checking its signature needs only the public certificates of the cluster's
control authorities.

The file is a DSSE (Dead Simple Signing Envelope), which signs the exact bytes of the payload
together with a type name. A manager uses the same key for TLS. The type name prevents a TLS
signature from passing as a checkpoint. Source: DSSE 1.0.2 (secure-systems-lab), ADR 0011.
"""

from collections.abc import Iterable
from datetime import UTC, datetime
from typing import Annotated, Final

import msgspec
from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding
from msgspec import Meta

from strongroom.cluster.pki.csr import UNREADABLE, is_p256, key_from_pem
from strongroom.cluster.protocol.errors import InvalidRequest, PermissionDenied
from strongroom.cluster.protocol.identity import Kind, SpiffeId
from strongroom.cluster.protocol.ids import Incarnation
from strongroom.cluster.protocol.undecodable import UNDECODABLE

PAYLOAD_TYPE: Final = "application/vnd.strongroom.audit-checkpoint+json"
FORMAT: Final = 1
MAX_BYTES: Final = 256 * 1024
_MALFORMED: Final = "this is not a signed checkpoint; use a file of `strongroom audit checkpoint`"
_Text = Annotated[str, Meta(min_length=1, max_length=200)]
_Count = Annotated[int, Meta(ge=0, lt=2**62)]


class StatedHead(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Identifies the head (last record) of one audit chain, as stated in a checkpoint."""

    chain: _Text
    """The chain's name, in the form `audit/MANAGER/BOOT/LANE`."""
    last_link: Annotated[int, Meta(ge=1, lt=2**62)]
    digest: Annotated[str, Meta(pattern="^[0-9a-f]{64}$")]
    """The SHA-256 of the chain's last audit record, in hex."""


class AuditStatement(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The content of a signed audit checkpoint. Trust it only if `verify_statement` returned it."""

    format: Annotated[int, Meta(ge=FORMAT, le=FORMAT)] = FORMAT
    cluster_id: _Text
    trust_domain: _Text
    manager_id: _Text
    at: Annotated[float, Meta(ge=0, le=253_402_300_799)]
    """When the checkpoint was created, in Unix seconds according to the signing manager."""
    incarnation_counter: _Count
    incarnation_unique: _Text
    revision: _Count
    checkpoint: _Count
    """How many times the audit log has been trimmed. This does not count signed checkpoints."""
    chains: tuple[StatedHead, ...]
    """The last record of each audit chain in the store, sorted by the chain's name."""

    @property
    def incarnation(self) -> Incarnation:
        """The store's incarnation at the time of the checkpoint."""
        return Incarnation(self.incarnation_counter, self.incarnation_unique)


class _Signature(msgspec.Struct, frozen=True):
    sig: bytes
    """The DER-encoded ECDSA signature (P-256 with SHA-256)."""
    certificates: tuple[bytes, ...]
    """The signing manager's certificate, followed by its CA certificates, all in DER."""


class _Envelope(msgspec.Struct, frozen=True):
    payload: bytes
    payload_type: str = msgspec.field(name="payloadType")
    signatures: tuple[_Signature, ...]


def sign(statement: AuditStatement, key_pem: bytes, chain_pem: bytes, root_der: bytes) -> bytes:
    """Sign `statement` as a manager, and return the bytes of the checkpoint file.

    `key_pem` and `chain_pem` are the manager's private key and certificate chain. The file includes
    that chain and `root_der`, the certificate of the cluster's root CA.
    """
    payload = msgspec.json.encode(statement)
    chain = x509.load_pem_x509_certificates(chain_pem)
    ders = [certificate.public_bytes(Encoding.DER) for certificate in chain]
    if root_der not in ders:
        ders.append(root_der)
    signature = key_from_pem(key_pem).sign(_signed_bytes(payload), ec.ECDSA(hashes.SHA256()))
    return msgspec.json.encode(
        _Envelope(payload, PAYLOAD_TYPE, (_Signature(signature, tuple(ders)),))
    )


def verify_statement(file: bytes, control: Iterable[bytes], trust_domain: str) -> AuditStatement:
    """Verify that a manager of this cluster signed a checkpoint, and return its content.

    Only the CA certificates in `control` (DER) are trusted; those inside `file` are ignored. A
    checkpoint outlives its signer's certificate, so that certificate is checked as of the signing
    time.

    Raises InvalidRequest if the file is malformed, and PermissionDenied if verification fails.
    """
    envelope = _decode_envelope(file)
    (signature,) = envelope.signatures
    try:
        leaf = x509.load_der_x509_certificate(signature.certificates[0])
        key = leaf.public_key()
        names = leaf.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        (uri,) = names.get_values_for_type(x509.UniformResourceIdentifier)
        identity = SpiffeId.parse(uri)
        authorities = [x509.load_der_x509_certificate(der) for der in control]
    except (*UNREADABLE, IndexError, InvalidRequest):
        raise InvalidRequest("the signed checkpoint's certificate cannot be read") from None
    if not any(_is_issued(leaf, authority) for authority in authorities):
        raise PermissionDenied(
            "the signed checkpoint's certificate is not of this cluster, or its authority was "
            "replaced since"
        )
    if identity.kind is not Kind.MANAGER or identity.trust_domain != trust_domain:
        raise PermissionDenied("the checkpoint is not signed by a manager of this cluster")
    if not isinstance(key, ec.EllipticCurvePublicKey) or not is_p256(key):
        raise PermissionDenied("the checkpoint is not signed with a P-256 key")
    try:
        key.verify(signature.sig, _signed_bytes(envelope.payload), ec.ECDSA(hashes.SHA256()))
    except InvalidSignature:
        raise PermissionDenied("the checkpoint was changed: its signature does not match") from None
    statement = _statement(envelope.payload)
    _check_signer(statement, identity, leaf)
    return statement


def _check_signer(statement: AuditStatement, identity: SpiffeId, leaf: x509.Certificate) -> None:
    if (statement.manager_id, statement.trust_domain) != (identity.subject, identity.trust_domain):
        raise PermissionDenied("the signed checkpoint names another manager than its certificate")
    at = datetime.fromtimestamp(statement.at, UTC)
    if not leaf.not_valid_before_utc <= at <= leaf.not_valid_after_utc:
        raise PermissionDenied("the certificate was not valid when the checkpoint was signed")


def _decode_envelope(file: bytes) -> _Envelope:
    if len(file) > MAX_BYTES:
        raise InvalidRequest(_MALFORMED)
    try:
        envelope = msgspec.json.decode(file, type=_Envelope)
    except UNDECODABLE:
        raise InvalidRequest(_MALFORMED) from None
    if envelope.payload_type != PAYLOAD_TYPE or len(envelope.signatures) != 1:
        raise InvalidRequest(_MALFORMED)
    return envelope


def _statement(payload: bytes) -> AuditStatement:
    try:
        statement = msgspec.json.decode(payload, type=AuditStatement)
    except UNDECODABLE:
        raise InvalidRequest(
            "the signed checkpoint has an unknown format; use a newer `strongroom`"
        ) from None
    if len({head.chain for head in statement.chains}) != len(statement.chains):
        raise InvalidRequest("the signed checkpoint names a chain twice")
    return statement


def _signed_bytes(payload: bytes) -> bytes:
    return encode_for_dsse(PAYLOAD_TYPE, payload)


def encode_for_dsse(payload_type: str, payload: bytes) -> bytes:
    """Return the bytes that a DSSE signature covers: length-prefixed type and payload.

    The DSSE (Dead Simple Signing Envelope) specification calls this pre-authentication encoding.
    """
    return b"DSSEv1 %d %b %d %b" % (
        len(payload_type), payload_type.encode(), len(payload), payload,
    )  # fmt: skip


def _is_issued(leaf: x509.Certificate, authority: x509.Certificate) -> bool:
    try:
        leaf.verify_directly_issued_by(authority)
    except UNREADABLE:
        return False
    return True
