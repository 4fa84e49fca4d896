"""Tests cryptographic primitives against published vectors, and decrypts saved samples of every
encryption format.

Samples such as `*_v1.json` are never regenerated or deleted: a new format gets a new file.
"""

import json
from pathlib import Path
from typing import Any

import pytest
from cryptography.hazmat.bindings._rust import openssl
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey

from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.seal import aead
from strongroom.cluster.seal.envelope import open_record
from strongroom.cluster.seal.keyring import Keyring
from strongroom.cluster.seal.unlock import (
    SealFileContents,
    UnlockKey,
    open_seal_file,
    unlock_verifier,
)

HERE = Path(__file__).parent

Vector = dict[str, Any]  # JSON, each file with keys of its own


def load(name: str) -> Vector:
    vector: Vector = json.loads((HERE / name).read_text())
    return vector


def load_cases(name: str) -> list[Vector]:
    found: list[Vector] = load(name)["cases"]
    assert found
    return found


def parse_secret(hex_text: str) -> SecretBytes:
    return SecretBytes(bytes.fromhex(hex_text))


def build_keyring(vector: Vector, store_format: int = 1) -> Keyring:
    epochs = {int(epoch): parse_secret(key) for epoch, key in vector["epochs"].items()}
    return Keyring(parse_secret(vector["index_key"]), epochs, vector["current"], store_format)


@pytest.mark.parametrize("case", load_cases("rfc5869_hkdf_sha256.json"))
def test_hkdf_matches_vectors_of_rfc_5869(case: Vector) -> None:
    derived = aead.derive(
        parse_secret(case["ikm"]),
        bytes.fromhex(case["salt"]),
        bytes.fromhex(case["info"]),
        case["size"],
    )
    assert derived.reveal().hex() == case["okm"]


@pytest.mark.parametrize("case", load_cases("nist_aes_256_gcm.json"))
def test_aes_gcm_matches_nist_vectors(case: Vector, monkeypatch: pytest.MonkeyPatch) -> None:
    """NIST's vectors specify the AES key directly, so this test bypasses key derivation."""
    monkeypatch.setattr(aead, "derive", lambda key, _salt, _info: key)
    key, nonce = parse_secret(case["key"]), bytes.fromhex(case["nonce"])
    plaintext, associated = bytes.fromhex(case["plaintext"]), bytes.fromhex(case["associated"])
    sealed = bytes(aead.SALT_SIZE) + nonce + bytes.fromhex(case["sealed"])
    assert aead.open_salted(key, b"", sealed, associated) == plaintext


def test_hmac_matches_vector_of_rfc_4231() -> None:
    blinded = aead.blind(SecretBytes(b"Jefe"), b"what do ya want for nothing?")
    assert blinded.hex() == "5bdcc146bf60754e6a042426089575c75a003f089d2739839dec58b964ec3843"


@pytest.mark.parametrize("case", load_cases("rfc9180_hpke_x25519_aes_256_gcm.json"))
def test_hpke_decrypts_the_test_vector_of_rfc_9180(case: Vector) -> None:
    # The published message has associated data, which only this entry of the library takes.
    opened = openssl.hpke._decrypt_with_aad(
        aead.HPKE_SUITE,
        bytes.fromhex(case["enc"] + case["ciphertext"]),
        X25519PrivateKey.from_private_bytes(bytes.fromhex(case["private_key"])),
        bytes.fromhex(case["info"]),
        bytes.fromhex(case["associated"]),
    )
    assert opened.hex() == case["plaintext"]


def test_saved_hpke_messages_in_format_1_still_decrypt() -> None:
    vector = load("hpke_message_v1.json")
    opened = aead.hpke_open(
        parse_secret(vector["private_key"]),
        vector["purpose"],
        bytes.fromhex(vector["context"]),
        bytes.fromhex(vector["sealed"]),
    )
    assert opened == parse_secret(vector["plaintext"])


@pytest.mark.parametrize("case", load_cases("sealed_record_v1.json"))
def test_saved_records_in_format_1_still_decrypt(case: Vector) -> None:
    keyring = build_keyring(load("sealed_record_v1.json"))
    engine_key = keyring.engine_key(case["kind"], case["id"])
    assert engine_key.hex() == case["engine_key"]
    opened = open_record(
        keyring, kind=case["kind"], engine_key=engine_key, sealed=bytes.fromhex(case["sealed"])
    )
    assert opened.plaintext.hex() == case["plaintext"]
    assert opened.generation == case["generation"]
    assert opened.epoch == case["epoch"]


def test_storage_key_of_an_audit_record_matches_the_saved_vector() -> None:
    vector = load("sealed_record_v1.json")
    stream = vector["stream"]
    key = build_keyring(vector).stream_key(stream["stream"], stream["sequence"])
    assert key.hex() == stream["stream_key"]


@pytest.mark.parametrize("store_format", [1, 2])
def test_saved_keyrings_in_every_format_still_decrypt(store_format: int) -> None:
    vector = load(f"wrapped_keyring_v{store_format}.json")
    keyring = Keyring.unwrap(parse_secret(vector["root_key"]), bytes.fromhex(vector["wrapped"]))
    assert keyring == build_keyring(vector, store_format)


def test_saved_seal_files_in_format_1_still_decrypt(tmp_path: Path) -> None:
    vector = load("seal_file_v1.json")
    path = tmp_path / "seal"
    path.write_bytes(bytes.fromhex(vector["file"]))
    unlock_key = UnlockKey.parse(SecretBytes(vector["unlock_key"].encode()))
    assert unlock_key == UnlockKey(parse_secret(vector["unlock_key_hex"]))
    contents, _ = open_seal_file(path, unlock_key)
    assert contents == build_seal_contents(vector["contents"])
    assert unlock_verifier(unlock_key).hex() == vector["verifier"]


@pytest.mark.parametrize("name", ["seal_file_v2.json", "seal_file_v2_two_root_keys.json"])
def test_saved_seal_files_in_format_2_decrypt_with_each_of_their_unlock_keys(
    tmp_path: Path, name: str
):
    vector = load(name)
    path = tmp_path / "seal"
    path.write_bytes(bytes.fromhex(vector["file"]))
    for known in vector["unlock_keys"]:
        unlock_key = UnlockKey.parse(SecretBytes(known["key"].encode()))
        contents, seal_key = open_seal_file(path, unlock_key)
        assert contents == build_seal_contents(vector["contents"])
        assert seal_key.key_ids == {entry["id"] for entry in vector["unlock_keys"]}
        half = unlock_key.half
        assert half.public_key.hex() == known["public_key"]
        assert half.verifier.reveal().hex() == known["verifier"]


def build_seal_contents(vector: Vector) -> SealFileContents:
    return SealFileContents(
        root_key=parse_secret(vector["root_key"]),
        engine_ca_certificate=bytes.fromhex(vector["engine_ca_certificate"]),
        engine_ca_key=parse_secret(vector["engine_ca_key"]),
        tls_certificate_chain=bytes.fromhex(vector["tls_certificate_chain"]),
        tls_key=parse_secret(vector["tls_key"]),
        manager_id=vector["manager_id"],
        trust_domain=vector["trust_domain"],
        cluster_id=vector["cluster_id"],
        pending=parse_secret(vector["pending"]),
        next_root_key=parse_secret(vector.get("next_root_key", "")),
    )
