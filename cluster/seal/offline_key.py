"""Offline keys, which a person has and the cluster does not: their text form, and encryption.

A manager has to write seal files and backups that such a key opens, at times when nobody is there
to type it. And whoever reads the store must not learn the key. So the cluster has only a half of
it, with which it can seal but not open. A manager does see the key that unlocks or restores it, and
a copy of that key can stay in its memory.

The key's text has letters that can be copied from paper. The digest in it tells a typing error from
a wrong key.

    text     PREFIX, then 8 groups of 7 base32 characters: 32 bytes of key, 3 bytes of their digest
    sealed   HPKE(public key, salted seal(proof key, secret))

The owner derives an X25519 key pair and a proof key from the offline key. The cluster has the
public key and the proof key. With the public key alone, others could seal their own data that the
offline key opens; the proof key prevents that, and protects what was sealed if X25519 is broken.

For unlock keys and the recovery keys of backups. Source: ADR 0018, ADR 0019.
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
"""Bytes that `seal` adds to a secret."""
_CHECK_SIZE: Final = 3
_GROUP_SIZE: Final = 7
_TEXT_SIZE: Final = 56
"""Base32 characters of key and check bytes, without padding."""
_WHITE_SPACE: Final = string.whitespace.encode()


def id_bytes(public_key: bytes) -> bytes:
    """Return the 5-byte id of an offline key. It reveals nothing about a random key."""
    return aead.digest(public_key)[:ID_SIZE]


def id_text(key_id: bytes) -> str:
    """Return an id as people see it: 8 characters of base32."""
    return b32encode(key_id).decode().lower()


def key_id(public_key: bytes) -> str:
    """Return the id of an offline key as text."""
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
    """Seal a secret for an offline key. Opening requires the same `purpose`, `info` and `bound`."""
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
    """Return the secret of `seal`. Raises OpenFailed."""
    inner = aead.hpke_open(private_key, purpose, bound, sealed)
    return SecretBytes(aead.open_salted(proof_key, info, inner.reveal(), bound))


@dataclass(frozen=True, slots=True)
class KeyText:
    """The text form of one type of key."""

    prefix: bytes
    label: bytes
    """Hashed with the key, so that a key of another type has another digest."""
    article: str
    name: str
    """The key's name in error messages, such as "unlock key"; `article` comes before it."""

    def write(self, key: SecretBytes) -> SecretBytes:
        """Return a key (32 bytes) as ASCII text."""
        content = key.reveal()
        letters = base64.b32encode(content + self._compute_check_bytes(content))
        groups = [letters[at : at + _GROUP_SIZE] for at in range(0, _TEXT_SIZE, _GROUP_SIZE)]
        return SecretBytes(self.prefix + b"-".join(groups))

    def read(self, text: SecretBytes) -> SecretBytes:
        """Return the key in `text`; case, white space and grouping do not matter.

        A 0 is read as the letter O: base32 has no 0.

        Raises InvalidRequest for a text that is not a key, or has a typing error.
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
