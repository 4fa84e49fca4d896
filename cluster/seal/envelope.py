"""Encrypts and decrypts the individual records that are stored in the storage engine.

An attacker with write access to the storage engine cannot read a record, but can try three things:

- Alter the record. The authentication tag detects that.
- Move the record. The tag also covers the record's kind and its *engine key* (its stored name).
- Put an older copy back. The tag covers the *generation*, which counts the record's writes.

An older copy still decrypts. So the caller must check that the generation has not decreased
(`store.history`). The caller must also check that the record contains the requested id.

The format follows. The *epoch* says which of the keyring's keys was used. Source: ADR 0004.

    format u8 = 1 | epoch u32 | generation u64 | salt 32 | nonce 12 | ciphertext | tag 16
    integers     big endian
    key          HKDF-SHA256(epoch key, salt, "strongroom record 1|" kind)
    associated   format, kind, engine key, epoch, generation, each prefixed with its length

Deriving the key from the id and generation would be unsafe. Two managers can race to write the same
generation, and both ciphertexts remain in the engine's log. So the salt is random. Many records of
one kind share a salt (`RecordKeys`), but each has a different nonce.
"""

import struct
from functools import cache

import msgspec

from strongroom.cluster.host.system import Entropy
from strongroom.cluster.protocol.errors import InvariantViolation, OpenFailed
from strongroom.cluster.seal import aead
from strongroom.cluster.seal.keyring import Keyring

FORMAT = 1
MAX_GENERATION = 2**64 - 1
AUDIT_KIND = "audit"
"""The kind of the audit log's records."""

_HEADER = struct.Struct(">BIQ")
_FRAMED_STATE = struct.Struct(">IIIQ")
"""Packs a record's epoch and generation for the associated data of AES-GCM.

Each value is preceded by its length, as in `aead.frame`.
"""


class Header(msgspec.Struct, frozen=True, gc=False):
    """The unencrypted header of an encrypted record.

    The header cannot be trusted until the record has been decrypted successfully.
    """

    format: int
    epoch: int
    generation: int


class Opened(msgspec.Struct, frozen=True):
    """A record that has been decrypted and authenticated."""

    generation: int
    epoch: int
    plaintext: bytes

    def __repr__(self) -> str:
        return f"Opened(generation={self.generation}, epoch={self.epoch})"


def seal_record(
    keyring: Keyring,
    *,
    kind: str,
    engine_key: bytes,
    generation: int,
    plaintext: bytes,
    entropy: Entropy,
) -> bytes:
    """Pad the record `plaintext`, and encrypt it with the current key of `keyring`.

    `kind`, `engine_key`, `generation` and the key's epoch number are authenticated, so decryption
    fails if any of them differs.
    """
    if not 0 <= generation <= MAX_GENERATION:
        raise InvariantViolation("a record's generation takes 64 bits")
    return _seal(keyring, kind, engine_key, generation, aead.pad(plaintext), entropy)


def reseal_record(
    keyring: Keyring,
    successor: Keyring,
    *,
    kind: str,
    engine_key: bytes,
    sealed: bytes,
    entropy: Entropy,
) -> bytes:
    """Re-encrypt the record in `sealed` with the current key of the keyring `successor`.

    `keyring` must have the key that decrypts the record; otherwise OpenFailed is raised. The record
    keeps its generation.
    """
    header, padded = _open(keyring, kind, engine_key, sealed)
    return _seal(successor, kind, engine_key, header.generation, padded, entropy)


def sealed_size(size: int) -> int:
    """Return the length of `seal_record`'s result for a plaintext of `size` bytes."""
    return _HEADER.size + aead.SALTED_OVERHEAD + aead.padded_size(size)


def open_record(keyring: Keyring, *, kind: str, engine_key: bytes, sealed: bytes) -> Opened:
    """Decrypt and authenticate the record `sealed`, which was stored under `engine_key`.

    Raises OpenFailed for every kind of failure.
    """
    header, padded = _open(keyring, kind, engine_key, sealed)
    return Opened(header.generation, header.epoch, aead.unpad(padded))


def peek(sealed: bytes) -> Header:
    """Return a record's header without decrypting the record; raise OpenFailed if malformed."""
    if len(sealed) < _HEADER.size:
        raise OpenFailed
    header = Header(*_HEADER.unpack_from(sealed))
    if header.format != FORMAT:
        raise OpenFailed
    return header


def _seal(
    keyring: Keyring,
    kind: str,
    engine_key: bytes,
    generation: int,
    padded: bytes,
    entropy: Entropy,
) -> bytes:
    epoch = keyring.current
    info, framed_kind = _encode_kind(kind)
    return _HEADER.pack(FORMAT, epoch, generation) + keyring.record_keys.seal(
        keyring.epoch_key(epoch),
        info,
        padded,
        _build_associated_data(framed_kind, engine_key, epoch, generation),
        entropy,
    )


def _open(keyring: Keyring, kind: str, engine_key: bytes, sealed: bytes) -> tuple[Header, bytes]:
    """Decrypt the record `sealed`; return its authenticated header and its padded plaintext."""
    header = peek(sealed)
    epoch, generation = header.epoch, header.generation
    if epoch < keyring.audit_only_below and kind != AUDIT_KIND:
        raise OpenFailed
    info, framed_kind = _encode_kind(kind)
    padded = keyring.record_keys.open(
        keyring.epoch_key(epoch),
        epoch,
        info,
        sealed[_HEADER.size :],
        _build_associated_data(framed_kind, engine_key, epoch, generation),
    )
    return header, padded


@cache
def _encode_kind(kind: str) -> tuple[bytes, bytes]:
    """Return the HKDF `info` and the prefix of the associated data for records of `kind`."""
    return b"strongroom record 1|" + kind.encode(), aead.frame(FORMAT.to_bytes(1), kind.encode())


def _build_associated_data(
    framed_kind: bytes, engine_key: bytes, epoch: int, generation: int
) -> bytes:
    # The engine key is an HMAC of kind and id, so binding it binds the id. The result equals
    # `aead.frame` over all five parts, and is faster to build.
    size = len(engine_key).to_bytes(4)
    state = _FRAMED_STATE.pack(4, epoch, 8, generation)
    return b"".join((framed_kind, size, engine_key, state))
