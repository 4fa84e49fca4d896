"""Generates private keys, and creates and verifies certificate signing requests (CSRs).

A private key should never leave its machine, so the machine requests a certificate with a CSR. The
issuer uses only the CSR's public key, and ignores any requested names or extensions. The machine
checks the new certificate before storing it.

A node's certificate can expire while the node is switched off. TLS then rejects the certificate. To
*return* to the cluster, the node sends it in a request body instead, together with a new CSR. The
node signs that CSR with its old key. Do not trust the old certificate until `OldLeaf.signed_by` has
verified it. The calling code decides which nodes may return. Source: RFC 2986, ADR 0007.

`rsa_key` and `ed25519_key` only generate keys for users to store as secrets. These keys have no
passphrase, because the store encrypts them. They are encoded as PKCS#8 (RFC 5958) in PEM (RFC
7468). RSA keys have 2048 to 4096 bits and exponent 65537 (FIPS 186-5, A.1.1). Ed25519 keys follow
RFC 8032.
"""

import hashlib
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Final, Self

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.asymmetric.types import (
    PrivateKeyTypes,
    PublicKeyTypes,
)
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from strongroom.cluster.protocol import errors
from strongroom.cluster.protocol.identity import Kind, SpiffeId
from strongroom.cluster.protocol.secret_bytes import SecretBytes

UNREADABLE: Final = (
    ValueError,
    TypeError,
    InvalidSignature,
    UnsupportedAlgorithm,
    x509.DuplicateExtension,
    x509.ExtensionNotFound,
    x509.InvalidVersion,
    x509.UnsupportedGeneralNameType,
)
"""The exceptions that `cryptography` raises for an invalid certificate, key or CSR.

Many of them are not subclasses of ValueError. Code that parses untrusted input must catch them all,
and must not quote the input in its error. Source: the documentation of cryptography.x509;
tests/search/fuzz.
"""

CSR_LIMIT = 4096
"""The size limit of a signing request in bytes, checked before parsing; about 250 is normal."""

_RETURN_DOMAIN = b"strongroom node return request v1\x00"
MAX_BYTES = 8192
"""The maximum size of the expired certificate that a returning node sends."""
_EXPONENT = 65_537


def new_key() -> ec.EllipticCurvePrivateKey:
    """Return a new P-256 key; `cryptography` uses the system's random source."""
    return ec.generate_private_key(ec.SECP256R1())


def key_to_pem(key: PrivateKeyTypes) -> bytes:
    """Return the key as unencrypted PKCS #8 PEM; the caller must protect it."""
    return key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())


def key_from_pem(pem: bytes) -> ec.EllipticCurvePrivateKey:
    """Return the P-256 key in `pem`, or raise InvalidRequest, which never quotes the input."""
    try:
        key = serialization.load_pem_private_key(pem, password=None)
    except UNREADABLE:
        raise errors.InvalidRequest(
            "the private key cannot be read; use a P-256 key in PKCS #8"
        ) from None
    if not isinstance(key, ec.EllipticCurvePrivateKey) or not is_p256(key.public_key()):
        raise errors.InvalidRequest("the private key is of another type; use P-256")
    return key


def is_p256(public_key: object) -> bool:
    """Return whether `public_key` uses P-256, the only elliptic curve for cluster certificates."""
    return isinstance(public_key, ec.EllipticCurvePublicKey) and isinstance(
        public_key.curve, ec.SECP256R1
    )


def make_csr(key: ec.EllipticCurvePrivateKey) -> bytes:
    """Return a DER certificate signing request for `key`, with no subject or extensions."""
    builder = x509.CertificateSigningRequestBuilder(subject_name=x509.Name([]))
    return builder.sign(key, hashes.SHA256()).public_bytes(serialization.Encoding.DER)


def check_csr(der: bytes) -> ec.EllipticCurvePublicKey:
    """Verify the signature of the certificate signing request `der`, and return its public key.

    Raises PayloadTooLarge if the request exceeds `CSR_LIMIT` bytes, and InvalidRequest unless it is
    correctly signed with its own P-256 key.
    """
    if len(der) > CSR_LIMIT:
        raise errors.PayloadTooLarge(
            f"the certificate request is too large; use at most {CSR_LIMIT} bytes"
        )
    try:
        request = x509.load_der_x509_csr(der)
        public_key = request.public_key()
        proven = is_p256(public_key) and request.is_signature_valid
    except UNREADABLE:
        raise errors.InvalidRequest(
            "the certificate request cannot be read; send PKCS #10 DER"
        ) from None
    if not proven or not isinstance(public_key, ec.EllipticCurvePublicKey):
        raise errors.InvalidRequest(
            "the certificate request is not valid; sign it with its own P-256 key"
        )
    return public_key


def public_key_digest(public_key: PublicKeyTypes) -> str:
    """Return the digest by which the store identifies `public_key`.

    This is the SHA-256 of the key's DER encoding (SubjectPublicKeyInfo), in hex.
    """
    spki = public_key.public_bytes(
        serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo
    )
    return hashlib.sha256(spki).hexdigest()


def private_key_digest(pem: bytes) -> str:
    """Return the `public_key_digest` of a valid, unencrypted private key of any type."""
    return public_key_digest(serialization.load_pem_private_key(pem, password=None).public_key())


def sign_return_request(old_key: ec.EllipticCurvePrivateKey, csr_der: bytes) -> bytes:
    """Sign the request of a node that returns to the cluster with an expired certificate.

    `csr_der` is the CSR for the new certificate, and `old_key` is the private key of the expired
    certificate. The resulting signature proves that the node owns the expired certificate.
    """
    return old_key.sign(_RETURN_DOMAIN + csr_der, ec.ECDSA(hashes.SHA256()))


def verify_return_request(
    old_public_key: ec.EllipticCurvePublicKey, csr_der: bytes, signature: bytes
) -> None:
    """Verify that a returning node signed its new CSR with its expired certificate's key.

    Raises PermissionDenied if `signature` is invalid. A fixed prefix is signed together with the
    CSR, so that a signature from a TLS handshake cannot be reused here.
    """
    try:
        old_public_key.verify(signature, _RETURN_DOMAIN + csr_der, ec.ECDSA(hashes.SHA256()))
    except InvalidSignature:
        raise errors.PermissionDenied from None


@dataclass(frozen=True, slots=True)
class OldLeaf:
    """The old certificate that a node presents when it returns to the cluster.

    Do not trust the content until `signed_by` has returned True.
    """

    certificate: x509.Certificate
    public_key: ec.EllipticCurvePublicKey
    identity: SpiffeId

    @classmethod
    def parse(cls, der: bytes) -> Self:
        """Parse the DER certificate `der`. Raises InvalidRequest unless it identifies a node."""
        if len(der) > MAX_BYTES:
            raise errors.InvalidRequest("the old certificate is too large")
        try:
            certificate = x509.load_der_x509_certificate(der)
            public_key = certificate.public_key()
            names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName)
            uris = names.value.get_values_for_type(x509.UniformResourceIdentifier)
        except UNREADABLE:
            raise errors.InvalidRequest("the old certificate cannot be read; send DER") from None
        identity = SpiffeId.parse(uris[0]) if len(uris) == 1 else None
        if (
            identity is None
            or identity.kind is not Kind.NODE
            or not isinstance(public_key, ec.EllipticCurvePublicKey)
        ):
            raise errors.InvalidRequest("the old certificate is not a node's")
        return cls(certificate, public_key, identity)

    @property
    def serial(self) -> str:
        """The certificate's serial number as stored in records: lower-case hex without `0x`."""
        return format(self.certificate.serial_number, "x")

    @property
    def key_digest(self) -> str:
        """The SHA-256 digest of the certificate's public key, in hex."""
        return public_key_digest(self.public_key)

    @property
    def expired_at(self) -> datetime:
        """The time at which the certificate expired or will expire."""
        return self.certificate.not_valid_after_utc

    def signed_by(self, authorities: Iterable[bytes]) -> bool:
        """Return whether a CA in `authorities` (DER certificates) issued this certificate."""
        return any(is_signed(self.certificate, authority) for authority in authorities)


@dataclass(frozen=True, slots=True)
class ReceivedLeaf:
    """The identity and validity period of a newly issued certificate that has been verified."""

    identity: SpiffeId
    not_before: datetime
    not_after: datetime


def check_received(
    chain_der: Sequence[bytes], key_pem: bytes, control_der: Iterable[bytes]
) -> ReceivedLeaf:
    """Verify a newly received certificate, and return its identity and validity period.

    The certificate is `chain_der[0]`. It must match the private key in `key_pem`, and be signed by
    a CA in `control_der`. A failed check raises PermissionDenied. An unreadable certificate raises
    MalformedMessage.
    """
    try:
        leaf = x509.load_der_x509_certificate(chain_der[0])
        public_key = leaf.public_key()
    except (*UNREADABLE, IndexError):
        raise errors.MalformedMessage(
            "the manager's answer has no certificate; try again"
        ) from None
    if public_key != key_from_pem(key_pem).public_key():
        raise errors.PermissionDenied(
            "the received certificate is not for the requested key; try again"
        )
    if not any(is_signed(leaf, authority) for authority in control_der):
        raise errors.PermissionDenied(
            "the received certificate is not from this cluster; check the address"
        )
    return ReceivedLeaf(_read_identity(leaf), leaf.not_valid_before_utc, leaf.not_valid_after_utc)


def is_signed(leaf: x509.Certificate, authority: bytes) -> bool:
    """Return whether `leaf` was issued by the CA whose DER certificate is `authority`."""
    try:
        leaf.verify_directly_issued_by(x509.load_der_x509_certificate(authority))
    except UNREADABLE:
        return False
    return True


def _read_identity(leaf: x509.Certificate) -> SpiffeId:
    try:
        names = leaf.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        (uri,) = names.get_values_for_type(x509.UniformResourceIdentifier)
        return SpiffeId.parse(uri)
    except (*UNREADABLE, errors.InvalidRequest):
        raise errors.PermissionDenied(
            "the received certificate has no SPIFFE id; check the address"
        ) from None


def rsa_key(bits: int) -> SecretBytes:
    """Return a new RSA private key as PKCS#8 PEM. Takes up to several seconds."""
    return SecretBytes(
        key_to_pem(rsa.generate_private_key(public_exponent=_EXPONENT, key_size=bits))
    )


def ed25519_key() -> SecretBytes:
    """Return a new Ed25519 private key as PKCS#8 PEM."""
    return SecretBytes(key_to_pem(ed25519.Ed25519PrivateKey.generate()))
