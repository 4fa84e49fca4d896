"""Tests that `secret import` refuses the ciphertext of SOPS, age and similar tools."""

import random
from base64 import b64encode
from pathlib import Path

import pytest

from strongroom.cluster.features.imports import dotenv, formats
from strongroom.cluster.features.imports.encrypted import find_encryption
from strongroom.cluster.features.imports.formats import read_entries
from strongroom.cluster.protocol.errors import InvalidRequest
from tests.unit.features.imports.reading import read_refusal, read_values

ENC = "ENC[AES256_GCM,data:c4n4ry==,iv:AAAA,tag:AAAA,type:str]"
SECRET = "apiVersion: v1\nkind: Secret\nmetadata: {name: web}\n"
SEALED = "kind: SealedSecret\nmetadata: {name: db}\nspec: {encryptedData: {key: c4n4ry}}\n"
SOPS_ENV = f"PASSWORD={ENC}\nHOST_unencrypted=db\nsops_mac={ENC}\nsops_version=3.13.1\n"
FILES = [
    ("SOPS", SOPS_ENV),
    ("SOPS", SOPS_ENV.encode("utf-8-sig")),
    ("SOPS", f"{SECRET}stringData:\n  a: {ENC}\nsops:\n  mac: {ENC}\n"),
    ("SOPS", f"{SECRET}data:\n  a: {ENC}\n"),
    ("SOPS", f"{SECRET}data:\n  a: {b64encode(SOPS_ENV.encode()).decode()}\n"),
    ("SOPS", f"{SECRET}stringData: {{a: b}}\n---\nkind: {ENC}\nsops:\n  mac: {ENC}\n"),
    ("SOPS", f'{{"data": "{ENC}", "sops": {{}}}}'),
    ("SOPS", f'{{"data": {{"a": "{ENC}"}}, "sops": {{}}}}'),
    ("SOPS", f"[db]\npassword = {ENC}\n"),
    ("SOPS", f"db:\n  password: {ENC}\n"),
    ("SealedSecret", f"{SECRET}stringData: {{a: b}}\n---\n{SEALED}"),
    ("ansible-vault", "$ANSIBLE_VAULT;1.1;AES256\n6334\n"),
    ("ansible-vault", "password: !vault |\n  $ANSIBLE_VAULT;1.2;AES256;dev\n  6334\n"),
    ("age", b"age-encryption.org/v1\n-> X25519 c4n4ry\n--- x\n\xff\0"),
    ("age", "-----BEGIN AGE ENCRYPTED FILE-----\nc4n4ry\n"),
    ("PGP", "-----BEGIN PGP MESSAGE-----\n\nc4n4ry\n"),
    ("PGP", b"\x8c\x0d\x04\x09\x03\x02" + bytes(9) + b"\xd2\x40\x01" + bytes(63)),
    ("PGP", b"\x85\x01\x8c\x03" + bytes(395) + b"\xd4\xe9\x01" + bytes(512)),
    ("PGP", b"\xc1\xc0\x4c\x03" + bytes(267) + b"\xd2\x40\x01" + bytes(63)),
    ("git-crypt", b"\0GITCRYPT\0c4n4ry"),
    ("dotenvx", 'DOTENV_PUBLIC_KEY="03ab"\nPASSWORD="encrypted:BDqDc4n4ry/+AA=="\n'),
    ("openssl", "U2FsdGVkX1/c4n4ry\n"),
    ("Jasypt", "PASSWORD=ENC(c4n4ryc4n4ryc4n4ryAA)\n"),
    ("Spring", "PASSWORD='{cipher}c4n4ry'\n"),
    ("eyaml", "password: ENC[PKCS7,c4n4ry]\n"),
]


@pytest.mark.threat("T-109")
@pytest.mark.parametrize(("tool", "content"), FILES)
def test_error_for_an_encrypted_file_says_which_tool_encrypted_it_and_what_to_do(
    tmp_path: Path, tool: str, content: str | bytes
) -> None:
    message = read_refusal(tmp_path, content)
    assert tool in message
    assert "decrypt it first" in message or "kubectl get secret" in message
    assert "c4n4ry" not in message


@pytest.mark.control("T-109", without="cluster/features/imports/encrypted.py::find_encryption")
def test_sops_ciphertext_is_not_imported_as_a_password(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """If encrypted files were not detected, their ciphertext would be stored as a password."""
    assert "encrypted by SOPS" in read_refusal(tmp_path, SOPS_ENV)
    for module in (dotenv, formats):
        monkeypatch.setattr(module, "find_encryption", lambda _: None)
    assert read_values(tmp_path, SOPS_ENV)["PASSWORD"] == ENC.encode()


def test_an_encrypted_file_in_a_folder_is_refused(tmp_path: Path) -> None:
    (tmp_path / "password").write_bytes(b"\0GITCRYPT\0c4n4ry")
    with pytest.raises(InvalidRequest, match="password is encrypted by git-crypt"):
        read_entries(str(tmp_path), None)


def test_unencrypted_values_can_be_imported_from_a_partly_encrypted_file(tmp_path: Path) -> None:
    assert read_values(tmp_path, SOPS_ENV, None, "HOST_unencrypted") == {"HOST_unencrypted": b"db"}
    assert "SOPS" in read_refusal(tmp_path, SOPS_ENV, None, "PASSWORD")
    mixed = f"{SECRET}stringData: {{a: b}}\n---\n{SEALED}"
    assert read_values(tmp_path, mixed, None, "web-a") == {"web-a": b"b"}
    assert "SealedSecret" in read_refusal(tmp_path, mixed, None, "db-key")


def test_cryptographic_keys_are_not_mistaken_for_encrypted_files() -> None:
    draw = random.Random(0)
    keys = [b"AGE-SECRET-" + b"KEY-1QQ", b"-----BEGIN PGP PUBLIC KEY BLOCK-----", b"encrypted: yes"]
    keys += [bytes([first]) + draw.randbytes(255) for first in b"\x84\x8c\xc1\xc3" * 500]
    assert not any(map(find_encryption, keys))
