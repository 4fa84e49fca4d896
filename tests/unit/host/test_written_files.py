"""Files as editors, shells and mail programs leave them."""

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
    "utf-16": lambda text: text.encode("utf-16"),
    "utf-16, big end first": lambda text: b"\xfe\xff" + text.encode("utf-16-be"),
    "wrapped": lambda text: f"{text[:40]}\r\n  {text[40:]}".encode(),
    "quoted": lambda text: f"\u201c{text}\u201d\n".encode(),
    "code": lambda text: f"```\n{text}\n```\n".encode(),
    "typographic dashes": lambda text: text.replace("-", "\u2013").encode(),
}


@pytest.mark.parametrize("saved", SAVED)
def test_tokens_and_keys_survive_copying(
    tmp_path: Path, entropy: SeededEntropy, saved: str
) -> None:
    token = JoinToken.new("ab" * 32, entropy)
    key = UnlockKey.generate(entropy)
    file = tmp_path / "file"
    file.write_bytes(SAVED[saved](token.format()))
    assert JoinToken.read(read_credential_file(str(file), "token")) == token
    file.write_bytes(SAVED[saved](key.text().reveal().decode()))
    assert UnlockKey.parse(read_credential_file(str(file), "key")) == key


def test_a_zero_in_a_key_is_read_as_the_letter(entropy: SeededEntropy) -> None:
    keys = (UnlockKey.generate(entropy) for _ in range(100))
    key = next(key for key in keys if b"O" in key.text().reveal())
    assert UnlockKey.parse(SecretBytes(key.text().reveal().replace(b"O", b"0"))) == key


@pytest.mark.parametrize(
    ("content", "said"),
    [
        (b"", "contains no token"),
        (b" \r\n", "contains no token"),
        (b"SRTKN-\xf6", "not UTF-8"),
        (bytes(CREDENTIAL_LIMIT + 1), "too long"),
    ],
)
def test_other_input_is_refused_without_showing_it(content: bytes, said: str) -> None:
    with pytest.raises(InvalidRequest, match=said) as refused:
        credential(SecretBytes(content), "token")
    assert "SRTKN" not in refused.value.message


def test_a_file_without_end_is_not_read_to_its_end() -> None:
    with pytest.raises(InvalidRequest, match="too long"):
        read_credential_file("/dev/zero", "token")
    with pytest.raises(InvalidRequest, match="larger than"):
        read_settings_file(Path("/dev/zero"))


def test_settings_are_read_as_editors_save_them(tmp_path: Path) -> None:
    file = tmp_path / "a.toml"
    for encoding in ("utf-8", "utf-8-sig", "utf-16"):
        file.write_bytes('name = "\u00e9"\n'.encode(encoding))
        assert read_settings_file(file) == 'name = "\u00e9"\n'
    file.write_bytes(b"#" * SETTINGS_LIMIT)
    assert len(read_settings_file(file)) == SETTINGS_LIMIT
