"""Tests private keys, certificate signing requests, and the validation of received certificates."""

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from strongroom.cluster.pki import csr
from strongroom.cluster.pki.csr import check_received
from strongroom.cluster.protocol.errors import (
    InvalidRequest,
    MalformedMessage,
    PayloadTooLarge,
    PermissionDenied,
)
from strongroom.cluster.protocol.identity import Kind
from tests.harness.components.authority import ClusterAuthority


def test_check_csr_returns_the_requests_public_key() -> None:
    key = csr.new_key()
    assert csr.check_csr(csr.make_csr(key)) == key.public_key()


def test_private_key_round_trips_through_pem() -> None:
    key = csr.new_key()
    assert csr.key_from_pem(csr.key_to_pem(key)).public_key() == key.public_key()


def test_request_with_a_broken_signature_is_refused() -> None:
    der = bytearray(csr.make_csr(csr.new_key()))
    der[-1] ^= 1
    with pytest.raises(InvalidRequest):
        csr.check_csr(bytes(der))


def test_csr_with_substituted_public_key_is_refused() -> None:
    own, other = csr.new_key(), csr.new_key()
    mine, theirs = (
        key.public_key().public_numbers().x.to_bytes(32)
        + key.public_key().public_numbers().y.to_bytes(32)
        for key in (own, other)
    )
    der = csr.make_csr(own)
    assert der.count(mine) == 1
    with pytest.raises(InvalidRequest):
        csr.check_csr(der.replace(mine, theirs))


@pytest.mark.parametrize(
    "key",
    [ec.generate_private_key(ec.SECP384R1()), rsa.generate_private_key(65537, 2048)],
    ids=["P-384", "RSA"],
)
def test_p384_and_rsa_keys_are_refused(
    key: ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey,
) -> None:
    request = x509.CertificateSigningRequestBuilder(x509.Name([])).sign(key, hashes.SHA256())
    with pytest.raises(InvalidRequest):
        csr.check_csr(request.public_bytes(Encoding.DER))
    pem = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    with pytest.raises(InvalidRequest):
        csr.key_from_pem(pem)


def test_oversized_csr_is_refused_before_parsing() -> None:
    with pytest.raises(PayloadTooLarge):
        csr.check_csr(bytes(csr.CSR_LIMIT + 1))


@pytest.mark.parametrize("der", [b"", b"\x30", b"\x30\x03\x02\x01\x00", b"-----BEGIN"])
def test_malformed_csr_is_refused(der: bytes) -> None:
    with pytest.raises(InvalidRequest):
        csr.check_csr(der)


def test_error_for_a_malformed_key_does_not_quote_the_key() -> None:
    pem = csr.key_to_pem(csr.new_key()).replace(b"MIG", b"???")
    with pytest.raises(InvalidRequest) as caught:
        csr.key_from_pem(pem)
    assert caught.value.__cause__ is None
    assert pem.decode().splitlines()[1] not in str(caught.value)


def test_csrs_for_the_same_key_have_the_same_public_key_digest() -> None:
    key = csr.new_key()
    digests = {csr.public_key_digest(csr.check_csr(csr.make_csr(key))) for _ in range(3)}
    assert digests == {csr.public_key_digest(key.public_key())}
    assert digests != {csr.public_key_digest(csr.new_key().public_key())}


def test_request_to_rejoin_the_cluster_must_be_signed_with_the_previous_key_of_the_node() -> None:
    old, new = csr.new_key(), csr.new_key()
    request = csr.make_csr(new)
    signature = csr.sign_return_request(old, request)
    csr.verify_return_request(old.public_key(), request, signature)
    with pytest.raises(PermissionDenied):
        csr.verify_return_request(old.public_key(), csr.make_csr(new), signature)
    with pytest.raises(PermissionDenied):
        csr.verify_return_request(new.public_key(), request, signature)
    with pytest.raises(PermissionDenied):
        csr.verify_return_request(old.public_key(), request, b"")


def test_signature_made_for_another_purpose_cannot_be_used_to_rejoin_the_cluster() -> None:
    """A node whose certificate expired rejoins by signing a CSR with its old key. A signature made
    for another purpose must not be usable for that.
    """
    old = csr.new_key()
    request = csr.make_csr(csr.new_key())
    bare = old.sign(request, ec.ECDSA(hashes.SHA256()))
    old.public_key().verify(bare, request, ec.ECDSA(hashes.SHA256()))
    with pytest.raises(PermissionDenied):
        csr.verify_return_request(old.public_key(), request, bare)


@pytest.fixture(scope="module")
def authority() -> ClusterAuthority:
    return ClusterAuthority()


def test_validating_a_received_certificate_returns_its_identity_and_validity_period(
    authority: ClusterAuthority,
):
    held = authority.issue(Kind.OPERATOR, "alice")
    leaf = check_received([held.der], held.key_pem, authority.control_der)
    assert str(leaf.identity) == f"spiffe://{authority.trust_domain}/operator/alice"
    assert leaf.not_before < leaf.not_after == held.certificate.not_valid_after_utc


def test_received_certificate_for_another_key_is_refused(authority: ClusterAuthority) -> None:
    held, other = authority.issue(Kind.OPERATOR), authority.issue(Kind.OPERATOR)
    with pytest.raises(PermissionDenied, match="not for the requested key"):
        check_received([held.der], other.key_pem, authority.control_der)


@pytest.mark.parametrize("issuer", ["workload", "foreign"])
def test_received_certificate_from_another_ca_is_refused(authority: ClusterAuthority, issuer: str):
    held = (
        authority.issue(Kind.OPERATOR, authority=authority.workload)
        if issuer == "workload"
        else ClusterAuthority(authority.trust_domain).issue(Kind.OPERATOR)
    )
    with pytest.raises(PermissionDenied, match="not from this cluster"):
        check_received([held.der], held.key_pem, authority.control_der)


@pytest.mark.parametrize("names", [[], ["https://lab.test/"], ["spiffe://a/node/x"] * 2])
def test_received_certificate_without_single_spiffe_id_is_refused(
    authority: ClusterAuthority, names: list[str]
) -> None:
    held = authority.forge(names)
    with pytest.raises(PermissionDenied, match="no SPIFFE id"):
        check_received([held.der], held.key_pem, authority.control_der)


@pytest.mark.parametrize("chain", [[], [b""], [b"\x30\x03\x02\x01\x00"]])
def test_malformed_received_certificate_is_refused(authority: ClusterAuthority, chain: list[bytes]):
    held = authority.issue(Kind.OPERATOR)
    with pytest.raises(MalformedMessage):
        check_received(chain, held.key_pem, authority.control_der)
