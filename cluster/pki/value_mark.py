"""Computes *marks*: keyed digests with which an operator can recognize a stored secret value.

A repeated `secret import` must know which values are already stored, but managers never return
values. It compares marks instead. A mark depends on the value, the secret's name and the operator's
private key.

Normally the mark is an HMAC (`private_mark`). Managers store it encrypted and never reveal it. They
limit how often it can be compared, to prevent guessing.

A value that was imported before store format 3 has its mark in the request id instead (`marked`).
Request ids appear in logs, so a thief with the operator's key could test guesses against them.
These marks therefore use scrypt (RFC 7914), which costs about 50 ms and 16 MiB per guess.

Source: ADR 0028.
"""

import hashlib
import hmac
from base64 import b32encode
from typing import Final

from strongroom.cluster.protocol.secret_bytes import SecretBytes

_RANDOM: Final = 10
"""How many characters of a request id stay random when a mark replaces the rest."""
_MARK_SIZE: Final = 10
"""The size in bytes of the mark in a request id. In base32 it takes 16 characters."""


def private_mark(key_pem: SecretBytes, name: str, value: SecretBytes) -> bytes:
    """Return a mark of `value` that must stay private: send it only to managers.

    The mark is an HMAC-SHA-256 of 32 bytes. The HMAC key is derived from the operator's private key
    (`key_pem`) and the secret's name (`name`).
    """
    key = hmac.digest(key_pem.reveal(), b"strongroom value mark 2: " + name.encode(), "sha256")
    return hmac.digest(key, value.reveal(), "sha256")


def marked(request_id: str, key_pem: SecretBytes, name: str, value: SecretBytes) -> str:
    """Return `request_id` with its last 16 characters replaced by a keyed digest of `value`.

    `key_pem` is the operator's private key, and `name` is the secret's name. An id that already
    contains this value's digest is returned unchanged.
    """
    random = request_id[:_RANDOM]
    salt = salt_of(key_pem, f"{random} {name}")
    mark = hashlib.scrypt(value.reveal(), salt=salt, n=2**14, r=8, p=1, dklen=_MARK_SIZE)
    return random + b32encode(mark).decode().lower()


def salt_of(key_pem: SecretBytes, text: str) -> bytes:
    """Derive a salt from `text` and from the operator's private key in `key_pem`.

    Nobody can compute the salt without that key.
    """
    return hmac.digest(key_pem.reveal(), b"strongroom value mark 1: " + text.encode(), "sha256")
