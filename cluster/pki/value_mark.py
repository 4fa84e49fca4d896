"""Marks a value that is stored, so that its sender can recognise it later. Source: ADR 0028.

A second run of `secret import` must know which values arrived, but managers return no value. A mark
follows from the value, the secret's name and the operator's private key. There are two kinds:

- `private_mark` is an HMAC. Managers keep it sealed, never show it, and limit comparisons with it.
- `marked` puts a mark into the request's id, for clusters before store format 3: the last 16 of its
  26 characters. Whoever reads the ids in a log or the audit cannot test guesses of a password
  without the key. With a stolen key, each guess costs a scrypt (RFC 7914, N=2^14: some 50 ms and
  16 MiB).
"""

import hashlib
import hmac
from base64 import b32encode
from typing import Final

from strongroom.cluster.protocol.secret_bytes import SecretBytes

_RANDOM: Final = 10
"""How many characters of a request id stay random, so that ids remain unique."""
_MARK_SIZE: Final = 10
"""Bytes of the mark; 16 characters in base32."""


def private_mark(key_pem: SecretBytes, name: str, value: SecretBytes) -> bytes:
    """Return 32 bytes, HMAC-SHA-256 under a key for this name. Send them to managers only."""
    key = hmac.digest(key_pem.reveal(), b"strongroom value mark 2: " + name.encode(), "sha256")
    return hmac.digest(key, value.reveal(), "sha256")


def marked(request_id: str, key_pem: SecretBytes, name: str, value: SecretBytes) -> str:
    """Return `request_id` with its end replaced by a keyed digest of `value`; idempotent."""
    random = request_id[:_RANDOM]
    salt = salt_of(key_pem, f"{random} {name}")
    mark = hashlib.scrypt(value.reveal(), salt=salt, n=2**14, r=8, p=1, dklen=_MARK_SIZE)
    return random + b32encode(mark).decode().lower()


def salt_of(key_pem: SecretBytes, text: str) -> bytes:
    """Return a salt that nobody can compute without the key."""
    return hmac.digest(key_pem.reveal(), b"strongroom value mark 1: " + text.encode(), "sha256")
