"""Tests key derivation, encryption and HPKE. Known-answer tests are in tests/vectors."""

import pytest

from strongroom.cluster.protocol.errors import InvalidRequest, OpenFailed
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.seal import aead
from tests.harness.fakes.entropy import SeededEntropy

KEY = SecretBytes(bytes(range(32)))
NONCE = bytes(12)
LOW_ORDER_POINTS = [
    bytes(32),
    (1).to_bytes(32, "little"),
    (2**255 - 20).to_bytes(32, "little"),  # p - 1
]


def test_length_prefixes_make_concatenated_byte_strings_unambiguous() -> None:
    assert aead.frame(b"ab", b"c") != aead.frame(b"a", b"bc")
    assert aead.frame(b"a") != aead.frame(b"a", b"")
    assert aead.frame(b"ab") == b"\0\0\0\2ab"


def test_derived_keys_differ_by_salt_and_by_info() -> None:
    derived = [
        aead.derive(KEY, salt, info).reveal()
        for salt in (b"", b"salt")
        for info in (b"one", b"two")
    ]
    assert len(set(derived)) == 4
    assert {len(key) for key in derived} == {32}


def test_keyed_hash_of_a_name_depends_on_both_the_key_and_the_name() -> None:
    other = SecretBytes(bytes(32))
    blinded = {aead.blind(key, label) for key in (KEY, other) for label in (b"a", b"b")}
    assert len(blinded) == 4


def test_salted_ciphertext_decrypts_only_with_the_same_purpose_and_context() -> None:
    sealed = aead.seal_salted(KEY, b"purpose", b"value", b"place", SeededEntropy())
    assert aead.open_salted(KEY, b"purpose", sealed, b"place") == b"value"
    assert len(sealed) == len(b"value") + aead.SALTED_OVERHEAD
    with pytest.raises(OpenFailed):
        aead.open_salted(KEY, b"another", sealed, b"place")
    with pytest.raises(OpenFailed):
        aead.open_salted(KEY, b"purpose", sealed, b"elsewhere")


def test_only_the_recipient_can_decrypt_an_hpke_message() -> None:
    recipient, other = aead.hpke_keypair(), aead.hpke_keypair()
    sealed = aead.hpke_seal(recipient.public_key, "join", b"manager", SecretBytes(b"root key"))
    opened = aead.hpke_open(recipient.private_key, "join", b"manager", sealed)
    assert opened == SecretBytes(b"root key")
    with pytest.raises(OpenFailed):
        aead.hpke_open(other.private_key, "join", b"manager", sealed)


@pytest.mark.parametrize(
    ("purpose", "context"), [("joi", b"nmanager"), ("join", b"another"), ("renew", b"manager")]
)
def test_hpke_message_decrypts_only_with_the_same_purpose_and_context(purpose: str, context: bytes):
    recipient = aead.hpke_keypair()
    sealed = aead.hpke_seal(recipient.public_key, "join", b"manager", SecretBytes(b"root key"))
    with pytest.raises(OpenFailed):
        aead.hpke_open(recipient.private_key, purpose, context, sealed)


def test_modified_or_truncated_hpke_message_is_rejected() -> None:
    recipient = aead.hpke_keypair()
    sealed = aead.hpke_seal(recipient.public_key, "join", b"", SecretBytes(b"root key"))
    flipped = [
        sealed[:at] + bytes([sealed[at] ^ 1]) + sealed[at + 1 :] for at in range(len(sealed))
    ]
    for candidate in [*flipped, *(sealed[:size] for size in range(len(sealed)))]:
        with pytest.raises(OpenFailed):
            aead.hpke_open(recipient.private_key, "join", b"", candidate)


def test_hpke_refuses_a_message_from_a_point_of_low_order() -> None:
    recipient = aead.hpke_keypair()
    for point in LOW_ORDER_POINTS:
        with pytest.raises(OpenFailed):
            aead.hpke_open(recipient.private_key, "join", b"", point + bytes(32))


@pytest.mark.parametrize("public_key", [b"", bytes(31), bytes(33), *LOW_ORDER_POINTS])
def test_hpke_refuses_a_malformed_or_low_order_public_key(public_key: bytes) -> None:
    with pytest.raises(InvalidRequest):
        aead.hpke_seal(public_key, "join", b"", SecretBytes(b"root key"))


def test_key_pair_repr_hides_the_private_key() -> None:
    pair = aead.hpke_keypair()
    assert "redacted" in repr(pair)
    assert repr(pair.private_key.reveal()) not in repr(pair)
