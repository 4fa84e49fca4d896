"""Tests the encryption of store records: only unmodified records can be decrypted."""

from contextlib import nullcontext
from dataclasses import replace

import pytest

from strongroom.cluster.protocol.errors import InvariantViolation, OpenFailed
from strongroom.cluster.seal import aead
from strongroom.cluster.seal.envelope import (
    FORMAT,
    MAX_GENERATION,
    Header,
    open_record,
    peek,
    seal_record,
    sealed_size,
)
from strongroom.cluster.seal.keyring import Keyring, new_keyring
from tests.harness.fakes.entropy import SeededEntropy

HEADER_SIZE = 13
KIND = "secret-value"
PLAINTEXT = b"correct horse battery staple"


@pytest.fixture
def entropy() -> SeededEntropy:
    return SeededEntropy(1)


@pytest.fixture
def keyring(entropy: SeededEntropy) -> Keyring:
    return new_keyring(entropy)


@pytest.fixture
def engine_key(keyring: Keyring) -> bytes:
    return keyring.engine_key(KIND, "one")


@pytest.fixture
def sealed(keyring: Keyring, engine_key: bytes, entropy: SeededEntropy) -> bytes:
    return seal_record(
        keyring,
        kind=KIND,
        engine_key=engine_key,
        generation=7,
        plaintext=PLAINTEXT,
        entropy=entropy,
    )


def test_encrypted_record_decrypts_to_its_plaintext(
    keyring: Keyring, engine_key: bytes, sealed: bytes
) -> None:
    opened = open_record(keyring, kind=KIND, engine_key=engine_key, sealed=sealed)
    assert opened.generation == 7
    assert opened.epoch == 1
    assert opened.plaintext == PLAINTEXT


def test_encrypted_record_has_a_readable_header_but_hides_its_plaintext(sealed: bytes):
    assert peek(sealed) == Header(FORMAT, 1, 7)
    assert PLAINTEXT not in sealed
    assert len(sealed) == HEADER_SIZE + aead.SALTED_OVERHEAD + aead.MINIMUM_SIZE


@pytest.mark.parametrize("size", [0, 1, 254, 255, 256, 1_024, 100_000])
def test_sealed_size_predicts_the_length_of_a_sealed_record(
    keyring: Keyring, engine_key: bytes, entropy: SeededEntropy, size: int
) -> None:
    sealed = seal_record(
        keyring, kind=KIND, engine_key=engine_key, generation=1, plaintext=bytes(size),
        entropy=entropy,
    )  # fmt: skip
    assert len(sealed) == sealed_size(size)


def test_record_encryption_builds_the_same_associated_data_as_the_general_encoder(
    keyring: Keyring, engine_key: bytes, sealed: bytes
) -> None:
    """For speed, record encryption builds its AEAD associated data itself instead of calling the
    general encoder `aead.frame`. This shortcut must produce exactly the same bytes as the encoder.
    """
    bound = aead.frame(b"\x01", KIND.encode(), engine_key, (1).to_bytes(4), (7).to_bytes(8))
    info = b"strongroom record 1|" + KIND.encode()
    padded = aead.open_salted(keyring.epoch_key(1), info, sealed[HEADER_SIZE:], bound)
    assert aead.unpad(padded) == PLAINTEXT


def test_record_with_any_modified_byte_is_rejected(
    keyring: Keyring, engine_key: bytes, sealed: bytes
) -> None:
    for position in range(len(sealed)):
        for flip in (0x01, 0x80, 0xFF):
            tampered = bytearray(sealed)
            tampered[position] ^= flip
            with pytest.raises(OpenFailed):
                open_record(keyring, kind=KIND, engine_key=engine_key, sealed=bytes(tampered))


def test_truncated_or_extended_record_does_not_decrypt(
    keyring: Keyring, engine_key: bytes, sealed: bytes
) -> None:
    for candidate in [*(sealed[:size] for size in range(len(sealed))), sealed + b"\0"]:
        with pytest.raises(OpenFailed):
            open_record(keyring, kind=KIND, engine_key=engine_key, sealed=candidate)


def test_record_moved_to_another_storage_key_does_not_decrypt(keyring: Keyring, sealed: bytes):
    other = keyring.engine_key(KIND, "two")
    with pytest.raises(OpenFailed):
        open_record(keyring, kind=KIND, engine_key=other, sealed=sealed)


def test_record_read_as_another_record_type_does_not_decrypt(
    keyring: Keyring, engine_key: bytes, sealed: bytes
) -> None:
    with pytest.raises(OpenFailed):
        open_record(keyring, kind="service", engine_key=engine_key, sealed=sealed)


@pytest.mark.parametrize("generation", [0, 6, 8, MAX_GENERATION])
def test_record_with_an_altered_generation_number_does_not_decrypt(
    keyring: Keyring, engine_key: bytes, sealed: bytes, generation: int
) -> None:
    forged = sealed[:5] + generation.to_bytes(8) + sealed[HEADER_SIZE:]
    assert peek(forged).generation == generation
    with pytest.raises(OpenFailed):
        open_record(keyring, kind=KIND, engine_key=engine_key, sealed=forged)


def test_record_with_an_altered_key_epoch_does_not_decrypt(
    keyring: Keyring, engine_key: bytes, sealed: bytes, entropy: SeededEntropy
) -> None:
    forged = sealed[:1] + (2).to_bytes(4) + sealed[5:]
    assert peek(forged).epoch == 2
    with pytest.raises(OpenFailed):
        open_record(
            keyring.with_new_epoch(entropy), kind=KIND, engine_key=engine_key, sealed=forged
        )


def test_sealing_a_record_twice_gives_different_nonces_and_ciphertexts(
    keyring: Keyring, engine_key: bytes, sealed: bytes, entropy: SeededEntropy
) -> None:
    again = seal_record(
        keyring,
        kind=KIND,
        engine_key=engine_key,
        generation=7,
        plaintext=PLAINTEXT,
        entropy=entropy,
    )
    assert again[:HEADER_SIZE] == sealed[:HEADER_SIZE]
    salt_and_nonce = slice(HEADER_SIZE, HEADER_SIZE + aead.SALT_SIZE + aead.NONCE_SIZE)
    assert again[salt_and_nonce] != sealed[salt_and_nonce]
    assert again[salt_and_nonce.stop :] != sealed[salt_and_nonce.stop :]


def test_records_under_an_old_key_decrypt_until_that_key_is_destroyed(
    keyring: Keyring, engine_key: bytes, sealed: bytes, entropy: SeededEntropy
) -> None:
    newer = keyring.with_new_epoch(entropy)
    opened = open_record(newer, kind=KIND, engine_key=engine_key, sealed=sealed)
    assert opened.epoch == 1
    assert newer.current == 2
    with pytest.raises(OpenFailed):
        open_record(newer.without_epoch(1), kind=KIND, engine_key=engine_key, sealed=sealed)


def test_all_decryption_failures_have_the_same_message(
    keyring: Keyring, engine_key: bytes, sealed: bytes, entropy: SeededEntropy
) -> None:
    unknown_format = b"\x02" + sealed[1:]
    unknown_epoch = sealed[:1] + (9).to_bytes(4) + sealed[5:]
    wrong_tag = sealed[:-1] + bytes([sealed[-1] ^ 1])
    messages = set()
    for candidate in (b"", sealed[:20], unknown_format, unknown_epoch, wrong_tag):
        with pytest.raises(OpenFailed) as caught:
            open_record(keyring, kind=KIND, engine_key=engine_key, sealed=candidate)
        assert caught.value.__cause__ is None
        messages.add(caught.value.message)
    with pytest.raises(OpenFailed) as caught:
        open_record(new_keyring(entropy), kind=KIND, engine_key=engine_key, sealed=sealed)
    messages.add(caught.value.message)
    assert messages == {OpenFailed().message}


def test_opened_record_repr_hides_the_plaintext(
    keyring: Keyring, engine_key: bytes, sealed: bytes
) -> None:
    opened = open_record(keyring, kind=KIND, engine_key=engine_key, sealed=sealed)
    assert "horse" not in repr(opened)


@pytest.mark.parametrize("generation", [-1, MAX_GENERATION + 1])
def test_record_generation_number_out_of_range_raises_invariant_violation(
    keyring: Keyring, engine_key: bytes, entropy: SeededEntropy, generation: int
) -> None:
    with pytest.raises(InvariantViolation):
        seal_record(
            keyring,
            kind=KIND,
            engine_key=engine_key,
            generation=generation,
            plaintext=b"",
            entropy=entropy,
        )


@pytest.mark.parametrize("generation", [0, 2**64 - 1])
def test_smallest_and_largest_64_bit_generation_numbers_round_trip(
    keyring: Keyring, engine_key: bytes, entropy: SeededEntropy, generation: int
) -> None:
    place = {"kind": KIND, "engine_key": engine_key}
    sealed = seal_record(keyring, generation=generation, plaintext=b"", entropy=entropy, **place)
    assert open_record(keyring, sealed=sealed, **place).generation == generation
    assert peek(sealed[:HEADER_SIZE]).generation == generation


@pytest.mark.parametrize(
    ("kind", "below", "opens"), [(KIND, 1, True), (KIND, 2, False), ("audit", 2, True)]
)
def test_key_that_is_reserved_for_the_audit_log_opens_no_other_record(
    keyring: Keyring, entropy: SeededEntropy, kind: str, below: int, opens: bool
) -> None:
    place = {"kind": kind, "engine_key": b"place"}
    sealed = seal_record(keyring, **place, generation=1, plaintext=PLAINTEXT, entropy=entropy)
    later = replace(keyring.with_new_epoch(entropy), audit_only_below=below)
    with nullcontext() if opens else pytest.raises(OpenFailed):
        open_record(later, **place, sealed=sealed)
