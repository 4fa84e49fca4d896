"""Private keys, and the requests with which their owners get a certificate.

A private key should never leave the machine that uses it. So the machine sends a *certificate
signing request* (CSR): its public key, signed with the private one. Only the public key of a
request is used. Its names, extensions and attributes are ignored, because the issuer decides them.
The requester checks the new certificate before storing it: it must be for the requester's key, and
signed by their cluster.

A node that was switched off for long has an expired certificate, which TLS no longer accepts. To
*return*, it sends that certificate in a request's body, and signs its new request with the old key.
The certificate's content counts only after `OldLeaf.signed_by` has verified it. The caller decides
which node may return. Source: RFC 2986, ADR 0007.

`rsa_key` and `ed25519_key` make values of secrets; the cluster itself does not use them. RSA keys
have 2048 to 4096 bits and exponent 65537 (FIPS 186-5, A.1.1); Ed25519 is RFC 8032. Both are PKCS#8
(RFC 5958) in PEM (RFC 7468), unencrypted because the store seals them.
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
    CertificatePublicKeyTypes,
    PrivateKeyTypes,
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
"""The exceptions of `cryptography` for a certificate, key or request that it cannot read.

Many are no ValueError. Code that reads data from others catches all of them, and never quotes the
data. Source: the documentation of cryptography.x509; tests/search/fuzz.
"""

CSR_LIMIT = 4096
"""The size limit of a signing request in bytes, checked before parsing; about 250 is normal."""

_RETURN_DOMAIN = b"strongroom node return request v1\x00"
MAX_BYTES = 8192
"""The size limit of the expired certificate that a returning node sends."""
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
    """Return whether `public_key` is on P-256, the only curve of the cluster."""
    return isinstance(public_key, ec.EllipticCurvePublicKey) and isinstance(
        public_key.curve, ec.SECP256R1
    )


def make_csr(key: ec.EllipticCurvePrivateKey) -> bytes:
    """Return a DER request that only proves possession of `key`."""
    builder = x509.CertificateSigningRequestBuilder(subject_name=x509.Name([]))
    return builder.sign(key, hashes.SHA256()).public_bytes(serialization.Encoding.DER)


def check_csr(der: bytes) -> ec.EllipticCurvePublicKey:
    """Return the public key of a request, once its signature proves that the sender has the key.

    Raises PayloadTooLarge over `CSR_LIMIT` and InvalidRequest for anything but a well-signed P-256
    request.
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


def public_key_digest(public_key: CertificatePublicKeyTypes) -> str:
    """Return the hex SHA-256 of SubjectPublicKeyInfo, which records store for a key."""
    spki = public_key.public_bytes(
        serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo
    )
    return hashlib.sha256(spki).hexdigest()


def sign_return_request(old_key: ec.EllipticCurvePrivateKey, csr_der: bytes) -> bytes:
    """Return the signature of an expired node's old key over its new request."""
    return old_key.sign(_RETURN_DOMAIN + csr_der, ec.ECDSA(hashes.SHA256()))


def verify_return_request(
    old_public_key: ec.EllipticCurvePublicKey, csr_der: bytes, signature: bytes
) -> None:
    """Raise PermissionDenied unless `signature` is the old key's signature over this request.

    With the domain prefix, a signature made for TLS or for a request cannot pass here.
    """
    try:
        old_public_key.verify(signature, _RETURN_DOMAIN + csr_der, ec.ECDSA(hashes.SHA256()))
    except InvalidSignature:
        raise errors.PermissionDenied from None


@dataclass(frozen=True, slots=True)
class OldLeaf:
    """A node's certificate; its content is unverified until `signed_by` returns True."""

    certificate: x509.Certificate
    public_key: ec.EllipticCurvePublicKey
    identity: SpiffeId

    @classmethod
    def parse(cls, der: bytes) -> Self:
        """Return the certificate in `der`; raise InvalidRequest if it is not a node's."""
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
        """The serial in the form of the records: lower-case hex without a prefix."""
        return format(self.certificate.serial_number, "x")

    @property
    def key_digest(self) -> str:
        """The hex SHA-256 of its public key."""
        return public_key_digest(self.public_key)

    @property
    def expired_at(self) -> datetime:
        """When it expired or will expire."""
        return self.certificate.not_valid_after_utc

    def signed_by(self, authorities: Iterable[bytes]) -> bool:
        """Return whether one of these authorities (DER) issued it."""
        return any(is_signed(self.certificate, authority) for authority in authorities)


@dataclass(frozen=True, slots=True)
class ReceivedLeaf:
    """A leaf that `check_received` accepted."""

    identity: SpiffeId
    not_before: datetime
    not_after: datetime


def check_received(
    chain_der: Sequence[bytes], key_pem: bytes, control_der: Iterable[bytes]
) -> ReceivedLeaf:
    """Verify a newly issued certificate chain, and return its leaf's identity and validity.

    Raises PermissionDenied unless it is for this key and one of these control authorities signed
    it, and MalformedMessage if it cannot be read.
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
    """Return whether this authority (DER) issued a certificate."""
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
