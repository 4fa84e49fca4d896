"""Tests the unlock key's text form, and the seal file: a manager's keys, encrypted with it."""

import hashlib
import stat
from dataclasses import fields, replace
from pathlib import Path

import pytest

from strongroom.cluster.protocol.errors import (
    AlreadyExists,
    IntegrityError,
    InvalidRequest,
    InvariantViolation,
    NotFound,
    OpenFailed,
    PermissionDenied,
)
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.seal import aead, unlock
from strongroom.cluster.seal.unlock import (
    UnlockKey,
    create_seal_file,
    open_beside,
    open_seal_file,
    rewrite_seal_file,
    seal_beside,
    unlock_verifier,
)
from tests.harness.fakes.entropy import SeededEntropy
from tests.unit.seal.contents import CONTENTS

SLOT = slice(8, 100)
DIGEST_SIZE = 32


@pytest.fixture
def entropy() -> SeededEntropy:
    return SeededEntropy(3)


@pytest.fixture
def unlock_key(entropy: SeededEntropy) -> UnlockKey:
    return UnlockKey.generate(entropy)


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "seal"


def fix_digest(file: bytes) -> bytes:
    content = file[:-DIGEST_SIZE]
    return content + hashlib.sha256(content).digest()


def flip_bit(file: bytes, position: int) -> bytes:
    return file[:position] + bytes([file[position] ^ 1]) + file[position + 1 :]


# --- the key's text ---------------------------------------------------------------------------


def test_unlock_key_round_trips_through_its_text_form(unlock_key: UnlockKey) -> None:
    text = unlock_key.text().reveal()
    assert text.startswith(b"SRUNLK-1-")
    assert [len(group) for group in text.split(b"-")[2:]] == [7] * 8
    assert UnlockKey.parse(SecretBytes(text)) == unlock_key


def test_unlock_key_parsing_ignores_case_whitespace_and_grouping(unlock_key: UnlockKey) -> None:
    text = unlock_key.text().reveal()
    ungrouped = b"SRUNLK-1-" + text.removeprefix(b"SRUNLK-1-").replace(b"-", b"")
    for variant in (text.lower(), b"  " + text + b"\r\n", ungrouped):
        assert UnlockKey.parse(SecretBytes(variant)) == unlock_key


def test_wrong_or_missing_letter_in_unlock_key_is_reported_as_a_typo(unlock_key: UnlockKey) -> None:
    text = unlock_key.text().reveal()
    start = len(b"SRUNLK-1-")
    for at in range(start, len(text)):
        if text[at : at + 1] == b"-":
            continue
        wrong = b"A" if text[at : at + 1] != b"A" else b"B"
        for typo in (text[:at] + wrong + text[at + 1 :], text[:at] + text[at + 1 :]):
            with pytest.raises(InvalidRequest, match="typing error"):
                UnlockKey.parse(SecretBytes(typo))


def test_swapped_letters_in_unlock_key_are_reported_as_a_typo(unlock_key: UnlockKey) -> None:
    text = unlock_key.text().reveal()
    for at in range(len(b"SRUNLK-1-"), len(text) - 1):
        first, second = text[at : at + 1], text[at + 1 : at + 2]
        if first == second or b"-" in (first, second):
            continue
        with pytest.raises(InvalidRequest, match="typing error"):
            UnlockKey.parse(SecretBytes(text[:at] + second + first + text[at + 2 :]))


@pytest.mark.parametrize(
    "text", [b"", b"SRTKN-1-abc", b"SRUNLK-2-AAAA", b"\xff\xfe", b"SRUNLK1AAAA"]
)
def test_text_with_a_wrong_prefix_is_reported_as_not_an_unlock_key(text: bytes) -> None:
    with pytest.raises(InvalidRequest, match="not an unlock key"):
        UnlockKey.parse(SecretBytes(text))


@pytest.mark.parametrize("rest", [b"", b"-", b"A", b"0189", b"\xff" * 56, b"A" * 64, b"=" * 56])
def test_unlock_key_of_wrong_length_or_alphabet_is_reported_as_a_typo(rest: bytes) -> None:
    with pytest.raises(InvalidRequest, match="typing error"):
        UnlockKey.parse(SecretBytes(b"SRUNLK-1-" + rest))


def test_parse_error_does_not_echo_the_unlock_key(unlock_key: UnlockKey) -> None:
    text = unlock_key.text().reveal()[:-1]
    with pytest.raises(InvalidRequest) as caught:
        UnlockKey.parse(SecretBytes(text))
    assert text.decode()[9:] not in caught.value.message


def test_unlock_key_repr_is_redacted(unlock_key: UnlockKey) -> None:
    assert repr(unlock_key) == "UnlockKey(key=SecretBytes(<redacted>))"


def test_unlock_key_of_wrong_size_raises_invariant_violation() -> None:
    with pytest.raises(InvariantViolation):
        UnlockKey(SecretBytes(b"short"))


def test_unlock_key_verifier_matches_only_its_own_key(
    unlock_key: UnlockKey, entropy: SeededEntropy
):
    verifier = unlock_verifier(unlock_key)
    assert unlock_verifier(UnlockKey.parse(unlock_key.text())) == verifier
    assert unlock_verifier(UnlockKey.generate(entropy)) != verifier
    assert verifier != unlock_key.key.reveal()


# --- the file ---------------------------------------------------------------------------------


def test_seal_file_round_trips_and_has_mode_0600(
    path: Path, unlock_key: UnlockKey, entropy: SeededEntropy
) -> None:
    seal_key = create_seal_file(path, unlock_key, CONTENTS, entropy)
    assert open_seal_file(path, unlock_key) == (CONTENTS, seal_key)
    assert stat.S_IMODE(path.stat().st_mode) == 0o600


@pytest.mark.threat("T-24")
def test_seal_file_contains_no_plaintext(
    path: Path, unlock_key: UnlockKey, entropy: SeededEntropy
) -> None:
    seal_key = create_seal_file(path, unlock_key, CONTENTS, entropy)
    file = path.read_bytes()
    for field in fields(CONTENTS):
        value = getattr(CONTENTS, field.name)
        clear = value.reveal() if isinstance(value, SecretBytes) else value
        clear = clear.encode() if isinstance(clear, str) else clear
        assert clear not in file, field.name
    assert seal_key.key.reveal() not in file
    assert unlock_key.key.reveal() not in file


@pytest.mark.control("T-24", without="cluster/seal/unlock.py::open_seal_file")
def test_any_key_would_open_the_seal_file_if_key_derivation_ignored_the_unlock_key(
    path: Path,
    unlock_key: UnlockKey,
    entropy: SeededEntropy,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """If the seal file's encryption did not depend on a secret unlock key, anybody who can read the
    file would get the store's root key.
    """
    create_seal_file(path, unlock_key, CONTENTS, entropy)
    thief = UnlockKey.generate(entropy)
    with pytest.raises(PermissionDenied):
        open_seal_file(path, thief)
    path.unlink()
    derive = aead.derive
    monkeypatch.setattr(
        aead, "derive", lambda _key, *how, **more: derive(SecretBytes(bytes(32)), *how, **more)
    )
    create_seal_file(path, unlock_key, CONTENTS, entropy)
    assert open_seal_file(path, thief)[0].root_key == CONTENTS.root_key


def test_creating_a_seal_file_never_overwrites_an_existing_one(
    path: Path, unlock_key: UnlockKey, entropy: SeededEntropy
) -> None:
    create_seal_file(path, unlock_key, CONTENTS, entropy)
    with pytest.raises(AlreadyExists):
        create_seal_file(path, UnlockKey.generate(entropy), CONTENTS, entropy)
    assert open_seal_file(path, unlock_key)[0] == CONTENTS


def test_rewritten_seal_file_opens_with_the_same_unlock_key(
    path: Path, unlock_key: UnlockKey, entropy: SeededEntropy
) -> None:
    seal_key = create_seal_file(path, unlock_key, CONTENTS, entropy)
    before = path.read_bytes()
    renewed = replace(CONTENTS, tls_key=SecretBytes(b"renewed key"))
    rewrite_seal_file(path, seal_key, renewed, entropy)
    after = path.read_bytes()
    assert open_seal_file(path, unlock_key) == (renewed, seal_key)
    assert after[SLOT] == before[SLOT]
    assert after[SLOT.stop :] != before[SLOT.stop :]


def test_key_returned_by_opening_a_seal_file_can_rewrite_that_file(
    path: Path, unlock_key: UnlockKey, entropy: SeededEntropy
) -> None:
    create_seal_file(path, unlock_key, CONTENTS, entropy)
    _, seal_key = open_seal_file(path, unlock_key)
    joined = replace(CONTENTS, pending=SecretBytes(b""))
    rewrite_seal_file(path, seal_key, joined, entropy)
    assert open_seal_file(path, unlock_key)[0] == joined


def test_error_for_a_wrong_unlock_key_gives_advice_that_works_on_a_locked_cluster(
    path: Path, unlock_key: UnlockKey, entropy: SeededEntropy
) -> None:
    """After a power loss every manager is locked, so the command that lists unlock keys cannot
    work. The error for a wrong key must therefore begin with advice that needs no such command.
    """
    create_seal_file(path, unlock_key, CONTENTS, entropy)
    with pytest.raises(PermissionDenied) as refusal:
        open_seal_file(path, UnlockKey.generate(entropy))
    _problem, first_advice, *_ = str(refusal.value).split("; ")
    assert "`strongroom" not in first_advice


@pytest.mark.threat("T-24")
def test_wrong_unlock_key_and_damaged_file_give_different_errors(
    path: Path, unlock_key: UnlockKey, entropy: SeededEntropy
) -> None:
    create_seal_file(path, unlock_key, CONTENTS, entropy)
    other = UnlockKey.generate(entropy)
    with pytest.raises(PermissionDenied, match="does not open"):
        open_seal_file(path, other)
    path.write_bytes(flip_bit(path.read_bytes(), 200))
    for key in (other, unlock_key):
        with pytest.raises(IntegrityError, match="damaged"):
            open_seal_file(path, key)


def test_seal_file_with_any_modified_byte_is_rejected(
    path: Path, unlock_key: UnlockKey, entropy: SeededEntropy
) -> None:
    create_seal_file(path, unlock_key, CONTENTS, entropy)
    file = path.read_bytes()
    for position in range(len(file)):
        path.write_bytes(flip_bit(file, position))
        with pytest.raises(IntegrityError):
            open_seal_file(path, unlock_key)


def test_modified_seal_file_is_rejected_even_if_its_checksum_is_recomputed(
    path: Path, unlock_key: UnlockKey, entropy: SeededEntropy
) -> None:
    create_seal_file(path, unlock_key, CONTENTS, entropy)
    file = path.read_bytes()
    for position in range(len(file) - DIGEST_SIZE):
        path.write_bytes(fix_digest(flip_bit(file, position)))
        in_slot = SLOT.start <= position < SLOT.stop
        with pytest.raises(PermissionDenied if in_slot else IntegrityError):
            open_seal_file(path, unlock_key)


def test_truncated_seal_file_is_rejected(
    path: Path, unlock_key: UnlockKey, entropy: SeededEntropy
) -> None:
    create_seal_file(path, unlock_key, CONTENTS, entropy)
    file = path.read_bytes()
    for size in [*range(0, len(file), 7), len(file) - 1]:
        path.write_bytes(file[:size])
        with pytest.raises(IntegrityError):
            open_seal_file(path, unlock_key)
        path.write_bytes(fix_digest(file[:size]))
        with pytest.raises(IntegrityError):
            open_seal_file(path, unlock_key)


def test_seal_file_spliced_from_two_files_is_rejected(
    tmp_path: Path, unlock_key: UnlockKey, entropy: SeededEntropy
) -> None:
    first, second = tmp_path / "one", tmp_path / "two"
    create_seal_file(first, unlock_key, CONTENTS, entropy)
    create_seal_file(second, unlock_key, CONTENTS, entropy)
    mixed = first.read_bytes()[: SLOT.stop] + second.read_bytes()[SLOT.stop :]
    first.write_bytes(fix_digest(mixed))
    with pytest.raises(IntegrityError):
        open_seal_file(first, unlock_key)


def test_error_for_a_newer_seal_file_format_says_which_version_to_run(
    path: Path, unlock_key: UnlockKey, entropy: SeededEntropy
) -> None:
    create_seal_file(path, unlock_key, CONTENTS, entropy)
    file = path.read_bytes()
    path.write_bytes(fix_digest(file[:6] + (3).to_bytes(2) + file[8:]))
    with pytest.raises(IntegrityError, match="run the version that wrote it"):
        open_seal_file(path, unlock_key)


def test_missing_or_oversized_seal_file_raises_an_error(path: Path, unlock_key: UnlockKey) -> None:
    with pytest.raises(NotFound):
        open_seal_file(path, unlock_key)
    path.write_bytes(bytes(unlock.SIZE_LIMIT + 1))
    with pytest.raises(IntegrityError):
        open_seal_file(path, unlock_key)


def test_oversized_contents_do_not_overwrite_the_seal_file(
    path: Path, unlock_key: UnlockKey, entropy: SeededEntropy
) -> None:
    seal_key = create_seal_file(path, unlock_key, CONTENTS, entropy)
    huge = replace(CONTENTS, pending=SecretBytes(bytes(unlock.SIZE_LIMIT)))
    with pytest.raises(InvariantViolation):
        rewrite_seal_file(path, seal_key, huge, entropy)
    assert open_seal_file(path, unlock_key)[0] == CONTENTS


def test_reprs_of_seal_file_contents_and_seal_key_hide_the_keys(
    path: Path, unlock_key: UnlockKey, entropy: SeededEntropy
) -> None:
    seal_key = create_seal_file(path, unlock_key, CONTENTS, entropy)
    shown = repr(CONTENTS) + repr(seal_key) + repr(unlock._to_body(CONTENTS))
    assert "in clear" not in shown
    assert "RRRR" not in shown
    assert repr(seal_key.key.reveal())[2:-1] not in shown


def test_seal_file_size_limit_is_the_same_for_reading_and_writing(
    path: Path, unlock_key: UnlockKey, entropy: SeededEntropy, monkeypatch: pytest.MonkeyPatch
) -> None:
    seal_key = create_seal_file(path, unlock_key, CONTENTS, entropy)
    monkeypatch.setattr(unlock, "SIZE_LIMIT", path.stat().st_size)
    rewrite_seal_file(path, seal_key, CONTENTS, entropy)
    assert open_seal_file(path, unlock_key)[0] == CONTENTS
    monkeypatch.setattr(unlock, "SIZE_LIMIT", path.stat().st_size - 1)
    with pytest.raises(InvariantViolation):
        rewrite_seal_file(path, seal_key, CONTENTS, entropy)
    with pytest.raises(IntegrityError):
        open_seal_file(path, unlock_key)


@pytest.mark.parametrize("file", [bytes(1_000), b"SRSEAL\0\1".ljust(191, b"\0")], ids=len)
def test_seal_file_without_magic_or_body_is_reported_as_damaged(
    path: Path, unlock_key: UnlockKey, file: bytes
) -> None:
    """For a damaged file, advice to try another unlock key or software release would mislead."""
    path.write_bytes(fix_digest(file))
    with pytest.raises(IntegrityError, match="damaged"):
        open_seal_file(path, unlock_key)


# --- several unlock keys ----------------------------------------------------------------------


@pytest.mark.parametrize("count", [1, 32])
def test_seal_file_rewritten_for_new_unlock_keys_opens_only_with_them(
    path: Path, unlock_key: UnlockKey, entropy: SeededEntropy, count: int
) -> None:
    first = create_seal_file(path, unlock_key, CONTENTS, entropy)
    assert first.key_ids == {unlock_key.half.id}
    keys = [UnlockKey.generate(entropy) for _ in range(count)]
    rewrite_seal_file(path, first.for_keys([key.half for key in keys], entropy), CONTENTS, entropy)
    for key in (keys[0], keys[-1]):
        contents, seal_key = open_seal_file(path, key)
        assert contents == CONTENTS
        assert seal_key.key_ids == {key.half.id for key in keys}
        assert seal_key.key != first.key
    with pytest.raises(PermissionDenied):
        open_seal_file(path, unlock_key)


@pytest.mark.parametrize("count", [0, 33])
def test_zero_or_too_many_unlock_keys_raise_invariant_violation(
    path: Path, unlock_key: UnlockKey, entropy: SeededEntropy, count: int
) -> None:
    seal_key = create_seal_file(path, unlock_key, CONTENTS, entropy)
    with pytest.raises(InvariantViolation):
        seal_key.for_keys(count * [unlock_key.half], entropy)


def test_truncated_seal_file_is_reported_as_damaged_even_if_the_unlock_key_is_wrong(
    path: Path, unlock_key: UnlockKey, entropy: SeededEntropy
) -> None:
    seal_key = create_seal_file(path, unlock_key, CONTENTS, entropy)
    start = seal_key.for_keys([unlock_key.half], entropy).start
    path.write_bytes(fix_digest(start + bytes(aead.SALTED_OVERHEAD - 1 + DIGEST_SIZE)))
    with pytest.raises(IntegrityError):
        open_seal_file(path, UnlockKey.generate(entropy))


@pytest.mark.parametrize("wrong", [{"verifier": SecretBytes(bytes(31))}, {"public_key": bytes(32)}])
def test_unlock_key_with_invalid_verifier_or_public_key_is_refused(
    unlock_key: UnlockKey, wrong
) -> None:
    unlock_key.half.check()
    with pytest.raises(InvalidRequest):
        replace(unlock_key.half, **wrong).check()


def test_seal_key_repr_hides_the_verifier_and_key_slots(
    path: Path, unlock_key: UnlockKey, entropy: SeededEntropy
) -> None:
    seal_key = create_seal_file(path, unlock_key, CONTENTS, entropy)
    assert repr(unlock_key.half.verifier.reveal()) not in repr(seal_key)
    assert repr(seal_key.start) not in repr(seal_key)


def test_data_encrypted_with_an_unlock_key_does_not_decrypt_with_other_associated_data(
    path: Path, unlock_key: UnlockKey, entropy: SeededEntropy
) -> None:
    seal_key, secret = create_seal_file(path, unlock_key, CONTENTS, entropy), SecretBytes(b"s")
    sealed = seal_beside(seal_key, b"info", secret, b"bound", entropy)
    assert open_beside(unlock_key, b"info", sealed, b"bound") == secret
    with pytest.raises(OpenFailed):
        open_beside(unlock_key, b"info", sealed, b"other")
    with pytest.raises(InvariantViolation):
        seal_beside(seal_key.for_keys([unlock_key.half], entropy), b"info", secret, b"", entropy)


def test_finishing_a_root_key_rotation_discards_the_old_root_key() -> None:
    assert CONTENTS.with_root_key(CONTENTS.root_key) == CONTENTS
    after = CONTENTS.with_root_key(CONTENTS.next_root_key)
    assert after.root_key == CONTENTS.next_root_key
    assert after.next_root_key == SecretBytes(b"")
