"""Tests the store's keyring: hiding record names, rotating keys, and its own encryption."""

from codecs import BOM_UTF8
from dataclasses import replace

import pytest

from strongroom.cluster.protocol.errors import Conflict, InvariantViolation, NotFound, OpenFailed
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.seal import aead
from strongroom.cluster.seal import keyring as keyring_module
from strongroom.cluster.seal.keyring import (
    ENGINE_KEY_SIZE,
    FIRST_FORMAT,
    MAX_EPOCH,
    MAX_SEQUENCE,
    NEWEST_FORMAT,
    STREAM_KEY_SIZE,
    Keyring,
    new_keyring,
    unwrap_with_either,
)
from tests.harness.fakes.entropy import SeededEntropy

ROOT_KEY = SecretBytes(bytes(range(32)))


@pytest.fixture
def entropy() -> SeededEntropy:
    return SeededEntropy(2)


@pytest.fixture
def keyring(entropy: SeededEntropy) -> Keyring:
    return new_keyring(entropy)


def test_storage_keys_of_one_record_type_share_only_their_prefix(keyring: Keyring) -> None:
    first, second = keyring.engine_key("secret", "one"), keyring.engine_key("secret", "two")
    assert len(first) == ENGINE_KEY_SIZE
    assert first[:16] == second[:16] == keyring.kind_prefix("secret")
    assert first[16:] != second[16:]
    assert keyring.kind_prefix("service") != keyring.kind_prefix("secret")


def test_same_id_gets_different_storage_keys_for_different_record_types(keyring: Keyring) -> None:
    assert keyring.engine_key("secret", "one")[16:] != keyring.engine_key("service", "one")[16:]


def test_separator_character_is_allowed_in_a_record_id_but_not_in_a_record_type(keyring: Keyring):
    assert keyring.engine_key("a", "b|c") != keyring.engine_key("a", "b")
    for kind in ("a|b", ""):
        with pytest.raises(InvariantViolation):
            keyring.engine_key(kind, "c")


def test_storage_keys_do_not_reveal_record_names(keyring: Keyring) -> None:
    assert b"twitter" not in keyring.engine_key("secret", "twitter")
    assert b"audit" not in keyring.stream_key("audit", 1)


def test_same_record_gets_different_storage_keys_under_different_keyrings(
    keyring: Keyring, entropy: SeededEntropy
):
    other = new_keyring(entropy)
    assert keyring.engine_key("secret", "one") != other.engine_key("secret", "one")


def test_storage_keys_of_sequential_records_sort_by_sequence_number(keyring: Keyring) -> None:
    sequences = [0, 1, 255, 256, 2**32, MAX_SEQUENCE]
    keys = [keyring.stream_key("audit", sequence) for sequence in sequences]
    assert keys == sorted(keys)
    assert {key[:16] for key in keys} == {keyring.stream_prefix("audit")}
    assert {len(key) for key in keys} == {STREAM_KEY_SIZE}


def test_log_stream_and_record_type_of_the_same_name_do_not_collide_in_storage(keyring: Keyring):
    assert keyring.stream_prefix("audit") != keyring.kind_prefix("audit")


@pytest.mark.parametrize("sequence", [-1, MAX_SEQUENCE + 1])
def test_out_of_range_audit_sequence_number_is_refused(keyring: Keyring, sequence: int) -> None:
    with pytest.raises(InvariantViolation):
        keyring.stream_key("audit", sequence)


def test_key_rotation_keeps_old_encryption_keys_and_does_not_move_records(
    keyring: Keyring, entropy: SeededEntropy
) -> None:
    newer = keyring.with_new_epoch(entropy)
    assert keyring.current == 1
    assert newer.current == 2
    assert newer.epoch_key(1) == keyring.epoch_key(1)
    assert newer.epoch_key(2) != keyring.epoch_key(1)
    assert newer.engine_key("secret", "one") == keyring.engine_key("secret", "one")


def test_destroyed_key_epoch_is_removed_and_its_number_is_never_reused(
    keyring: Keyring, entropy: SeededEntropy
) -> None:
    third = keyring.with_new_epoch(entropy).with_new_epoch(entropy)
    left = third.without_epoch(1).without_epoch(2)
    with pytest.raises(OpenFailed):
        left.epoch_key(1)
    assert sorted(left.with_new_epoch(entropy).epochs) == [3, 4]


def test_current_key_epoch_cannot_be_destroyed(keyring: Keyring) -> None:
    with pytest.raises(Conflict):
        keyring.without_epoch(1)


def test_unknown_key_epoch_cannot_be_destroyed(keyring: Keyring) -> None:
    with pytest.raises(NotFound):
        keyring.without_epoch(7)


def test_a_wrapped_keyring_unwraps_to_itself(keyring: Keyring, entropy: SeededEntropy) -> None:
    whole = keyring.with_new_epoch(entropy)
    assert Keyring.unwrap(ROOT_KEY, whole.wrap(ROOT_KEY, entropy)) == whole


@pytest.mark.parametrize("number", [FIRST_FORMAT, NEWEST_FORMAT])
def test_store_format_number_in_a_wrapped_keyring_is_authenticated(
    number: int, entropy: SeededEntropy
) -> None:
    keyring = new_keyring(entropy, number).with_new_epoch(entropy)
    blob = keyring.wrap(ROOT_KEY, entropy)
    assert blob[0] == number == Keyring.unwrap(ROOT_KEY, blob).format
    other = bytes([FIRST_FORMAT + NEWEST_FORMAT - number]) + blob[1:]
    with pytest.raises(OpenFailed):
        Keyring.unwrap(ROOT_KEY, other)


def test_error_for_a_newer_store_format_says_which_release_to_run(
    keyring: Keyring, entropy: SeededEntropy
) -> None:
    blob = bytes([NEWEST_FORMAT + 1]) + keyring.wrap(ROOT_KEY, entropy)[1:]
    with pytest.raises(OpenFailed, match="install the newer release"):
        Keyring.unwrap(ROOT_KEY, blob)


def test_keyring_cannot_be_unwrapped_with_the_wrong_root_key(
    keyring: Keyring, entropy: SeededEntropy
):
    blob = keyring.wrap(ROOT_KEY, entropy)
    with pytest.raises(OpenFailed):
        Keyring.unwrap(SecretBytes(bytes(32)), blob)


def test_modified_or_truncated_wrapped_keyring_is_rejected(
    keyring: Keyring, entropy: SeededEntropy
) -> None:
    blob = keyring.wrap(ROOT_KEY, entropy)
    flipped = [blob[:at] + bytes([blob[at] ^ 1]) + blob[at + 1 :] for at in range(len(blob))]
    for candidate in [*flipped, *(blob[:size] for size in range(len(blob)))]:
        with pytest.raises(OpenFailed):
            Keyring.unwrap(ROOT_KEY, candidate)


@pytest.mark.parametrize("content", [b"", b"\xc1", b"\x80", b"\x83\xa1a\x01\xa1b\x02\xa1c\x03"])
def test_unwrap_rejects_valid_ciphertext_that_holds_no_keyring(
    content: bytes, entropy: SeededEntropy
) -> None:
    blob = b"\x01" + aead.seal_salted(
        ROOT_KEY,
        b"strongroom keyring 1",
        aead.pad(content),
        b"\x01strongroom keyring 1",
        entropy,
    )
    with pytest.raises(OpenFailed):
        Keyring.unwrap(ROOT_KEY, blob)


def test_repr_of_keyring_content_hides_the_keys() -> None:
    content = keyring_module._Content(index_key=b"in clear", epochs={1: b"in clear"}, current=1)
    assert "in clear" not in repr(content)


def test_a_wrapped_keyring_holds_no_key_in_clear(keyring: Keyring, entropy: SeededEntropy) -> None:
    blob = keyring.wrap(ROOT_KEY, entropy)
    assert keyring.index_key.reveal() not in blob
    assert keyring.epoch_key(1).reveal() not in blob


def test_root_key_of_wrong_size_raises_invariant_violation(
    keyring: Keyring, entropy: SeededEntropy
) -> None:
    with pytest.raises(InvariantViolation):
        keyring.wrap(SecretBytes(b""), entropy)


def test_keyring_is_immutable_and_its_repr_is_redacted(keyring: Keyring) -> None:
    assert repr(keyring) == str(keyring) == "Keyring(<redacted>)"
    with pytest.raises(TypeError):
        keyring.epochs[2] = ROOT_KEY  # type: ignore[index]  # that it cannot is the claim


@pytest.mark.parametrize(
    ("epochs", "current"),
    [
        ({}, 1),
        ({1: 32, 2: 32}, 1),
        ({0: 32}, 0),
        ({1: 16}, 1),
        ({1: 32}, 2),
        ({MAX_EPOCH + 1: 32}, MAX_EPOCH + 1),
    ],
)
def test_keyring_with_invalid_epochs_raises_invariant_violation(
    epochs: dict[int, int], current: int
) -> None:
    keys = {epoch: SecretBytes(bytes(size)) for epoch, size in epochs.items()}
    with pytest.raises(InvariantViolation):
        Keyring(ROOT_KEY, keys, current)


@pytest.mark.parametrize("store_format", [FIRST_FORMAT - 1, NEWEST_FORMAT + 1])
def test_keyring_of_unknown_format_raises_invariant_violation(
    keyring: Keyring, store_format: int
) -> None:
    with pytest.raises(InvariantViolation):
        replace(keyring, format=store_format)


def test_key_epoch_numbers_start_at_1_and_fit_in_32_bits(keyring: Keyring, entropy: SeededEntropy):
    with pytest.raises(InvariantViolation):
        replace(keyring, epochs={0: ROOT_KEY, 1: ROOT_KEY})
    last = replace(keyring, epochs={2**32 - 1: ROOT_KEY}, current=2**32 - 1)
    with pytest.raises(InvariantViolation):
        last.with_new_epoch(entropy)


def test_audit_sequence_number_may_be_the_largest_64_bit_integer(keyring: Keyring):
    assert keyring.stream_key("audit", 2**64 - 1).endswith(8 * b"\xff")


def test_storage_prefixes_change_when_the_key_that_hashes_record_names_changes(
    keyring: Keyring,
):
    twin = replace(keyring)
    assert keyring.kind_prefix("secret") != replace(keyring, index_key=ROOT_KEY).kind_prefix(
        "secret"
    )
    assert twin == keyring


def test_hash_of_a_secret_value_ignores_a_trailing_newline(keyring: Keyring):
    digest = keyring.value_digest(SecretBytes(b"value"))
    assert keyring.value_digest(SecretBytes(b"value\r\n")) == digest
    assert keyring.value_digest(SecretBytes(BOM_UTF8 * 2 + b"value")) == digest
    assert keyring.value_digest(SecretBytes(b"value ")) != digest
    marked = keyring._blinder.blind(b"value|" + BOM_UTF8 + b"value")
    assert keyring.marked_value_digest(SecretBytes(BOM_UTF8 + b"value\n")) == marked
    assert keyring.value_digest(SecretBytes(b"value")) == keyring._blinder.blind(b"value|value")
    assert replace(keyring, index_key=ROOT_KEY).value_digest(SecretBytes(b"value")) != digest


def test_keyring_unwraps_with_the_old_or_new_root_key_during_a_rotation(
    keyring: Keyring, entropy: SeededEntropy
) -> None:
    other, wrapped = SecretBytes(bytes(32)), keyring.wrap(ROOT_KEY, entropy)
    assert unwrap_with_either(ROOT_KEY, other, wrapped) == (ROOT_KEY, keyring)
    assert unwrap_with_either(other, ROOT_KEY, wrapped) == (ROOT_KEY, keyring)
    for next_root_key in (None, SecretBytes(b""), other):
        with pytest.raises(OpenFailed):
            unwrap_with_either(other, next_root_key, wrapped)


def test_wrapped_keyring_names_the_audit_only_epochs_only_if_it_has_any(
    keyring: Keyring, entropy: SeededEntropy
) -> None:
    """Older managers refuse an unknown field, and read the keyring until the format is raised."""
    blob, label = keyring.wrap(ROOT_KEY, entropy), b"strongroom keyring 1"
    assert b"audit_only_below" not in aead.open_salted(ROOT_KEY, label, blob[1:], blob[:1] + label)
    assert Keyring.unwrap(ROOT_KEY, blob).audit_only_below == 0
    later = replace(keyring.with_new_epoch(entropy), audit_only_below=2)
    assert Keyring.unwrap(ROOT_KEY, later.wrap(ROOT_KEY, entropy)) == later
