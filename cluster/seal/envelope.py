"""Encrypts and decrypts the individual records that are stored in the storage engine.

An attacker who can write to the storage engine cannot read a record. But the attacker could alter
the record, move it to another record's place, or put an older copy back. The authentication tag
detects an altered record. To detect a moved record, the tag also covers the record's kind and its
*engine key*, the name under which the record is stored. To help detect an older copy, the tag
covers the *generation*, a counter that grows with each write of the record.

An older copy still decrypts successfully. So the caller must compare the generation with the last
generation seen (`store.history`), and the id inside the record with the requested id. The *epoch*
is the number of the key in the keyring that encrypted the record. Source: ADR 0004.

    format u8 = 1 | epoch u32 | generation u64 | salt 32 | nonce 12 | ciphertext | tag 16
    integers     big endian
    key          HKDF-SHA256(epoch key, salt, "strongroom record 1|" kind)
    associated   format, kind, engine key, epoch, generation, each prefixed with its length

The encryption key is derived from a random salt, because the record's id and generation are not
unique enough. Two managers may encrypt records with the same id and generation, and even the
rejected transaction remains in the engine's log. Many records of one kind share a salt
(`RecordKeys`), but each record has a different nonce.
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

_HEADER = struct.Struct(">BIQ")
_FRAMED_STATE = struct.Struct(">IIIQ")
"""Packs a record's epoch and generation for the associated data of AES-GCM.

The four integers are 4, the epoch, 8 and the generation. The 4 and the 8 are length prefixes, like
those that `aead.frame` adds.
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
    """Return the two inputs to encryption that are the same for all records of one `kind`.

    The first is the `info` for deriving the key. The second is the start of the associated data.
    """
    return b"strongroom record 1|" + kind.encode(), aead.frame(FORMAT.to_bytes(1), kind.encode())


def _build_associated_data(
    framed_kind: bytes, engine_key: bytes, epoch: int, generation: int
) -> bytes:
    # The engine key is an HMAC of kind and id, so binding it binds the id. The result equals
    # `aead.frame` over all five parts, and is faster to build.
    size = len(engine_key).to_bytes(4)
    state = _FRAMED_STATE.pack(4, epoch, 8, generation)
    return b"".join((framed_kind, size, engine_key, state))
