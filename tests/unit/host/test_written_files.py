"""Tests reading credentials and settings that an editor, shell or mail program has reformatted."""

import subprocess
from pathlib import Path

import pytest

from strongroom.cluster.host.written_files import (
    CREDENTIAL_LIMIT,
    SETTINGS_LIMIT,
    credential,
    read_credential_file,
    read_settings_file,
)
from strongroom.cluster.pki.join_token import JoinToken
from strongroom.cluster.protocol.errors import InvalidRequest
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.seal.unlock import UnlockKey
from tests.harness.fakes.entropy import SeededEntropy

SAVED = {
    "plain": lambda text: text.encode(),
    "utf-8 with a mark": lambda text: text.encode("utf-8-sig"),
    "wrapped": lambda text: f"{text[:40]}\r\n  {text[40:]}".encode(),
    "quoted": lambda text: f"\u201c{text}\u201d\n".encode(),
    "code": lambda text: f"```\n{text}\n```\n".encode(),
    "typographic dashes": lambda text: text.replace("-", "\u2013").encode(),
}


@pytest.mark.parametrize("saved", SAVED)
def test_tokens_and_keys_are_read_despite_a_mark_wrapping_or_quotes(
    tmp_path: Path, entropy: SeededEntropy, saved: str
) -> None:
    token = JoinToken.new("ab" * 32, entropy)
    key = UnlockKey.generate(entropy)
    file = tmp_path / "file"
    file.write_bytes(SAVED[saved](token.format()))
    assert JoinToken.read(read_credential_file(str(file), "token")) == token
    file.write_bytes(SAVED[saved](key.text().reveal().decode()))
    assert UnlockKey.parse(read_credential_file(str(file), "key")) == key


@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le"])
def test_key_in_utf_16_is_refused_with_a_command_that_converts_it(
    tmp_path: Path, entropy: SeededEntropy, encoding: str
) -> None:
    key, file = UnlockKey.generate(entropy), tmp_path / "unlock.key"
    file.write_bytes(f"{key.text().reveal().decode()}\r\n".encode(encoding))

    with pytest.raises(InvalidRequest, match=r"unlock\.key is not UTF-8") as refused:
        read_credential_file(str(file), "unlock key")

    advised = refused.value.message.split("`")[1].split()
    piped = subprocess.run(advised, input=file.read_bytes(), capture_output=True, check=True)
    assert UnlockKey.parse(credential(SecretBytes(piped.stdout), "unlock key")) == key


def test_digit_zero_in_unlock_key_is_read_as_letter_o(entropy: SeededEntropy) -> None:
    keys = (UnlockKey.generate(entropy) for _ in range(100))
    key = next(key for key in keys if b"O" in key.text().reveal())
    assert UnlockKey.parse(SecretBytes(key.text().reveal().replace(b"O", b"0"))) == key


@pytest.mark.parametrize(
    ("content", "message"),
    [
        (b"", "contains no token"),
        (b" \r\n", "contains no token"),
        (b"SRTKN-\xf6", "not UTF-8"),
        (bytes(CREDENTIAL_LIMIT + 1), "too long"),
    ],
)
def test_invalid_credential_is_refused_without_being_echoed(content: bytes, message: str) -> None:
    with pytest.raises(InvalidRequest, match=message) as refused:
        credential(SecretBytes(content), "token")
    assert "SRTKN" not in refused.value.message


def test_endless_file_is_refused_as_too_large() -> None:
    with pytest.raises(InvalidRequest, match="too long"):
        read_credential_file("/dev/zero", "token")
    with pytest.raises(InvalidRequest, match="larger than"):
        read_settings_file(Path("/dev/zero"))


def test_settings_file_is_read_with_or_without_a_byte_order_mark(tmp_path: Path) -> None:
    file = tmp_path / "a.toml"
    for encoding in ("utf-8", "utf-8-sig"):
        file.write_bytes('name = "\u00e9"\n'.encode(encoding))
        assert read_settings_file(file) == 'name = "\u00e9"\n'
    file.write_bytes(b"#" * SETTINGS_LIMIT)
    assert len(read_settings_file(file)) == SETTINGS_LIMIT


@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le"])
def test_settings_file_in_utf_16_is_refused(tmp_path: Path, encoding: str) -> None:
    (tmp_path / "a.toml").write_bytes('name = "m1"\n'.encode(encoding))
    with pytest.raises(InvalidRequest, match=r"a\.toml is not UTF-8"):
        read_settings_file(tmp_path / "a.toml")
