"""Text encoding and encryption for *offline keys*, which a person keeps outside the cluster.

Unlock keys and recovery keys are offline keys. They decrypt seal files and backups. A manager must
write these files unattended, but storing an offline key would expose it to readers of the store. So
the cluster stores only derived keys, which can encrypt but not decrypt. A manager does see the
offline key during an unlock or a restore, and a copy can stay in its memory.

An offline key is written in base32, so that it is easy to copy from paper. The text includes a
checksum, which distinguishes a typing error from a wrong key.

    text     PREFIX, then 8 groups of 7 base32 characters: 32 bytes of key, 3 bytes of their digest
    sealed   HPKE(public key, salted seal(proof key, secret))

Two keys are derived and stored: an X25519 public key, and a symmetric *proof key*. Data is
encrypted with both. If only the public key were used, anyone who knew it could forge such data. The
proof key also keeps the data secret if X25519 is ever broken.

Source: ADR 0018, ADR 0019.
"""

import base64
import binascii
import string
from base64 import b32encode
from dataclasses import dataclass
from typing import Final

from strongroom.cluster.host.system import Entropy
from strongroom.cluster.protocol.errors import InvalidRequest
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.seal import aead

ID_SIZE: Final = 5
OVERHEAD: Final = aead.KEY_SIZE + aead.TAG_SIZE + aead.SALTED_OVERHEAD
"""How many bytes `seal` adds to the length of the plaintext."""
_CHECK_SIZE: Final = 3
_GROUP_SIZE: Final = 7
_TEXT_SIZE: Final = 56
"""The number of base32 characters that encode a 32-byte key and its 3-byte checksum."""
_WHITE_SPACE: Final = string.whitespace.encode()


def id_bytes(public_key: bytes) -> bytes:
    """Return the 5-byte id of the offline key from which `public_key` was derived.

    The id is a hash of `public_key`. It reveals nothing about a randomly generated offline key.
    """
    return aead.digest(public_key)[:ID_SIZE]


def id_text(key_id: bytes) -> str:
    """Format the 5-byte `key_id` for display, as 8 lower-case base32 characters."""
    return b32encode(key_id).decode().lower()


def key_id(public_key: bytes) -> str:
    """Return the 8-character id of the unlock key or recovery key that has `public_key`."""
    return id_text(id_bytes(public_key))


def seal(
    public_key: bytes,
    proof_key: SecretBytes,
    purpose: str,
    info: bytes,
    secret: SecretBytes,
    bound: bytes,
    entropy: Entropy,
) -> bytes:
    """Encrypt `secret` so that only the holder of an offline key can read it.

    The inner layer of encryption uses `proof_key` and `info`. The outer layer uses `public_key` and
    `purpose`. Both `info` and `purpose` are constants that say what the secret is for.

    `bound` is associated data: authenticated, but not included in the result.
    """
    inner = aead.seal_salted(proof_key, info, secret.reveal(), bound, entropy)
    return aead.hpke_seal(public_key, purpose, bound, SecretBytes(inner))


def open_sealed(
    private_key: SecretBytes,
    proof_key: SecretBytes,
    purpose: str,
    info: bytes,
    sealed: bytes,
    bound: bytes,
) -> SecretBytes:
    """Decrypt `sealed`, a result of `seal`, or raise OpenFailed.

    `private_key` and `proof_key` are derived from the offline key. `purpose`, `info` and `bound`
    must be the values that were passed to `seal`.
    """
    inner = aead.hpke_open(private_key, purpose, bound, sealed)
    return SecretBytes(aead.open_salted(proof_key, info, inner.reveal(), bound))


@dataclass(frozen=True, slots=True)
class KeyText:
    """Converts one type of key, such as unlock keys, to and from text that people can type."""

    prefix: bytes
    label: bytes
    """A constant that is hashed together with the key to compute the checksum.

    Each type of key has its own constant. So a recovery key fails the checksum of an unlock key.
    """
    article: str
    name: str
    """The name of this type of key in error messages, such as "unlock key"."""

    def write(self, key: SecretBytes) -> SecretBytes:
        """Encode the 32-byte `key` as ASCII text: a prefix, then base32 with a checksum."""
        content = key.reveal()
        letters = base64.b32encode(content + self._compute_check_bytes(content))
        groups = [letters[at : at + _GROUP_SIZE] for at in range(0, _TEXT_SIZE, _GROUP_SIZE)]
        return SecretBytes(self.prefix + b"-".join(groups))

    def read(self, text: SecretBytes) -> SecretBytes:
        """Decode the 32-byte key from `text`, ignoring case, white space and grouping hyphens.

        The digit 0 is read as the letter O, because base32 has no 0. Raises InvalidRequest if
        `text` has the wrong prefix or a typing error.
        """
        letters = text.reveal().translate(None, _WHITE_SPACE).upper()
        if not letters.startswith(self.prefix):
            raise InvalidRequest(
                f"this is not {self.article} {self.name}; copy it whole, it starts with "
                f"{self.prefix.decode()}"
            )
        content = _decode_base32(
            letters.removeprefix(self.prefix).replace(b"-", b"").replace(b"0", b"O")
        )
        key, check = content[: aead.KEY_SIZE], content[aead.KEY_SIZE :]
        if len(content) != aead.KEY_SIZE + _CHECK_SIZE or check != self._compute_check_bytes(key):
            raise InvalidRequest(f"the {self.name} has a typing error; compare it with your copy")
        return SecretBytes(key)

    def _compute_check_bytes(self, key: bytes) -> bytes:
        return aead.digest(self.label + key)[:_CHECK_SIZE]


def _decode_base32(letters: bytes) -> bytes:
    try:
        return base64.b32decode(letters)
    except binascii.Error:
        return b""
