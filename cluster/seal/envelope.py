"""Seals one record for the storage engine, and opens it again.

Whoever can write to the storage engine cannot read a record, but could change it, move it to the
place of another, or put an older copy back. The cipher's tag notices a change. Against a move, the
tag also covers the record's kind and its *engine key*, the name under which it is stored. Against
an older copy it covers the *generation*, which grows with each write of the record.

An older copy still opens here: the caller has to compare the generation with the last one seen
(`store.history`), and the id inside the record with the requested one. The *epoch* is the number of
the keyring's key that sealed the record. Source: ADR 0004.

    format u8 = 1 | epoch u32 | generation u64 | salt 32 | nonce 12 | ciphertext | tag 16
    integers     big endian
    key          HKDF-SHA256(epoch key, salt, "strongroom record 1|" kind)
    associated   format, kind, engine key, epoch, generation, each after its length

The key depends on a random salt, not on id and generation: two managers may seal the same pair, and
a transaction whose compare failed remains in the engine's log. One salt serves many records of a
kind (`RecordKeys`), with a different nonce for each.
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
"""Epoch and generation, each after its length, as `aead.frame` encodes them."""


class Header(msgspec.Struct, frozen=True, gc=False):
    """The unencrypted header of a sealed record, not authenticated until the record is opened."""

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
    """Return `plaintext`, padded and sealed under the keyring's current epoch.

    Opening requires the same kind, engine key, epoch and generation.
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
    """Return a record of `keyring`, sealed under `successor`. Raises OpenFailed."""
    header, padded = _open(keyring, kind, engine_key, sealed)
    return _seal(successor, kind, engine_key, header.generation, padded, entropy)


def sealed_size(size: int) -> int:
    """Return the sealed size of a plaintext of `size` bytes."""
    return _HEADER.size + aead.SALTED_OVERHEAD + aead.padded_size(size)


def open_record(keyring: Keyring, *, kind: str, engine_key: bytes, sealed: bytes) -> Opened:
    """Return the record stored under `engine_key`. Raises OpenFailed, whatever the reason."""
    header, padded = _open(keyring, kind, engine_key, sealed)
    return Opened(header.generation, header.epoch, aead.unpad(padded))


def peek(sealed: bytes) -> Header:
    """Return the header of a record without opening it. Raises OpenFailed."""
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
    """Return a record's header, which is then authentic, and its padded content."""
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
    """Return the HKDF info, and the framed start of the associated data."""
    return b"strongroom record 1|" + kind.encode(), aead.frame(FORMAT.to_bytes(1), kind.encode())


def _build_associated_data(
    framed_kind: bytes, engine_key: bytes, epoch: int, generation: int
) -> bytes:
    # The engine key is an HMAC of kind and id, so binding it binds the id. The result equals
    # `aead.frame` over all five parts, and is faster to build.
    size = len(engine_key).to_bytes(4)
    state = _FRAMED_STATE.pack(4, epoch, 8, generation)
    return b"".join((framed_kind, size, engine_key, state))
