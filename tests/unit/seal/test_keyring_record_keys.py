"""Tests encrypting many records with one derived key: nonces never repeat, and modified records do
not decrypt.
"""

import pytest
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from strongroom.cluster.protocol.errors import InvariantViolation, OpenFailed
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.seal import aead
from strongroom.cluster.seal import keyring as record_keys
from strongroom.cluster.seal.envelope import open_record, seal_record
from strongroom.cluster.seal.keyring import Keyring, new_keyring
from tests.harness.fakes.entropy import SeededEntropy

SALT = slice(13, 13 + aead.SALT_SIZE)
NONCE = slice(SALT.stop, SALT.stop + aead.NONCE_SIZE)
KEY = SecretBytes(bytes(32))


class ConstantEntropy(SeededEntropy):
    """A broken random source that returns only zeros."""

    def token(self, size: int) -> bytes:
        """Return `size` zero bytes instead of random bytes."""
        return bytes(size)


@pytest.fixture
def entropy(seed: int) -> SeededEntropy:
    return SeededEntropy(seed)


@pytest.fixture
def keyring(entropy: SeededEntropy) -> Keyring:
    return new_keyring(entropy)


def seal_sample(
    keyring: Keyring, entropy: SeededEntropy, kind: str = "node", name: str = "n"
) -> bytes:
    return seal_record(
        keyring,
        kind=kind,
        engine_key=keyring.engine_key(kind, name),
        generation=1,
        plaintext=name.encode(),
        entropy=entropy,
    )


def open_sample(keyring: Keyring, sealed: bytes, kind: str = "node", name: str = "n") -> bytes:
    engine_key = keyring.engine_key(kind, name)
    return open_record(keyring, kind=kind, engine_key=engine_key, sealed=sealed).plaintext


def test_nonces_do_not_repeat_even_with_a_broken_random_source() -> None:
    sealer, entropy = aead.Sealer(KEY, b"kind", ConstantEntropy()), ConstantEntropy()
    sealed = [sealer.seal(b"same", b"", entropy) for _ in range(aead.SEALS_PER_SALT)]
    heads = {ciphertext[: aead.SALT_SIZE + aead.NONCE_SIZE] for ciphertext in sealed}
    assert len(heads) == aead.SEALS_PER_SALT
    assert sealer.spent
    with pytest.raises(InvariantViolation):
        sealer.seal(b"same", b"", entropy)


def test_nonce_has_a_random_part(entropy: SeededEntropy) -> None:
    """A cloned machine continues with the same salt and counter as the original, so nonces made
    only of a counter would repeat.
    """
    sealer = aead.Sealer(KEY, b"kind", entropy)
    counts = {sealer.seal(b"", b"", entropy)[36:44] for _ in range(100)}
    assert len(counts) == 100


def test_encryption_salt_is_replaced_after_a_fixed_number_of_records(
    keyring: Keyring, entropy: SeededEntropy
) -> None:
    salts = [seal_sample(keyring, entropy)[SALT] for _ in range(aead.SEALS_PER_SALT + 1)]
    assert len(set(salts[:-1])) == 1
    assert salts[-1] != salts[0]
    assert seal_sample(keyring, entropy, "name")[SALT] not in salts


def test_each_manager_and_each_key_epoch_uses_a_different_salt(
    keyring: Keyring, entropy: SeededEntropy
) -> None:
    root_key = SecretBytes(entropy.token(32))
    other = Keyring.unwrap(root_key, keyring.wrap(root_key, entropy))
    later = keyring.with_new_epoch(entropy)
    assert other == keyring
    assert len({seal_sample(ring, entropy)[SALT] for ring in (keyring, other, later)}) == 3
    assert open_sample(other, seal_sample(keyring, entropy)) == b"n"


def test_cached_key_does_not_decrypt_moved_or_modified_records(
    keyring: Keyring, entropy: SeededEntropy
) -> None:
    first, second = (
        seal_sample(keyring, entropy, name="one"),
        seal_sample(keyring, entropy, name="two"),
    )
    assert first[SALT] == second[SALT]
    assert open_sample(keyring, first, name="one") == b"one"
    assert open_sample(keyring, second, name="two") == b"two"
    with pytest.raises(OpenFailed):
        open_sample(keyring, first, name="two")
    with pytest.raises(OpenFailed):
        open_sample(keyring, first, kind="name", name="one")
    for place in range(len(first)):
        changed = bytearray(first)
        changed[place] ^= 1
        with pytest.raises(OpenFailed):
            open_sample(keyring, bytes(changed), name="one")
    with pytest.raises(OpenFailed):
        open_sample(keyring, first[: NONCE.stop], name="one")


def test_cached_key_does_not_decrypt_records_after_its_key_epoch_is_destroyed(
    keyring: Keyring, entropy: SeededEntropy
) -> None:
    sealed = seal_sample(keyring, entropy)
    both = keyring.with_new_epoch(entropy)
    assert open_sample(both, sealed) == b"n"
    with pytest.raises(OpenFailed):
        open_sample(both.without_epoch(1), sealed)


def test_key_cache_is_bounded_and_ignores_failed_decryptions(
    keyring: Keyring, entropy: SeededEntropy, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(record_keys, "MAX_OPENERS", 4)
    kinds = [f"kind-{number}" for number in range(10)]
    sealed = [seal_sample(keyring, entropy, kind) for kind in kinds]
    for ciphertext in sealed:
        with pytest.raises(OpenFailed):
            open_sample(keyring, ciphertext, "other")
    assert keyring.record_keys._openers == {}
    for _ in range(2):
        for kind, ciphertext in zip(kinds, sealed, strict=True):
            assert open_sample(keyring, ciphertext, kind) == b"n"
            assert len(keyring.record_keys._openers) <= 4


def test_decryption_key_is_not_cached_for_a_record_encrypted_by_release_0_1_0(
    keyring: Keyring, entropy: SeededEntropy
) -> None:
    """Release 0.1.0 encrypted each record with its own derived key and a random nonce, so caching
    those keys would be useless. A key is cached only if the nonce contains a counter, as newer
    nonces do. Only one random nonce in four million looks like that by chance.
    """
    bound, info, key = b"place", b"info", keyring.epoch_key(1)
    salt, nonce = entropy.token(aead.SALT_SIZE), b"\xff" + entropy.token(aead.NONCE_SIZE - 1)
    derived = aead.derive(key, salt, info)
    sealed = salt + nonce + AESGCM(derived.reveal()).encrypt(nonce, b"earlier", bound)
    keys = keyring.record_keys
    assert keys.open(key, 1, info, sealed, bound) == b"earlier"
    assert keys._openers == {}
    counted = keys.seal(key, info, b"now", bound, entropy)
    assert keys.open(key, 1, info, counted, bound) == b"now"
    assert len(keys._openers) == 1, "the control"
