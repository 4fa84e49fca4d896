"""The backup file: the whole store at one revision, as ciphertext.

A file is written and read part by part, so it takes little memory. The layout is:

    file      magic "SRBKUP" | format u16 | parts | SHA-256 of all preceding bytes
    part      size u32 | type u8 | content

The parts come in this order:

- Head (type 1): JSON with the cluster, the revision, the time and the number of records.
- Keys (type 2): msgpack with the root key, encrypted for each key that opens the backup.
- Keyring (type 3): the store's keyring, encrypted with the root key.
- Lists (type 7, only in increments): each record's 48-byte engine key and u64 generation.
- Records (type 4): each has a 48-byte engine key and a record, encrypted by `seal.envelope`.
- Audit records (type 5), oldest first: like records, but with a 24-byte engine key.
- Exports (also type 5): each has 24 zero bytes and a piece of an audit export, as msgpack.
- End (type 6): the encrypted number of audit records. It authenticates all preceding bytes.

File format 1 is a full backup. File format 2 is an increment, which contains only records newer
than its base backup. The head identifies the base by that file's final SHA-256.

The final SHA-256 detects damage, and can be checked without a key. The end part detects forgery: no
part can be removed, added or taken from another backup.
"""

import hashlib
import struct
from collections.abc import Callable, Iterable, Iterator
from enum import IntEnum
from typing import Annotated, Final, NamedTuple

import msgspec

from strongroom.cluster.host.system import Entropy
from strongroom.cluster.protocol.errors import IntegrityError, InvalidRequest, OpenFailed
from strongroom.cluster.protocol.undecodable import UNDECODABLE
from strongroom.cluster.seal import aead
from strongroom.cluster.seal.envelope import open_record, seal_record
from strongroom.cluster.seal.keyring import ENGINE_KEY_SIZE, STREAM_KEY_SIZE, Keyring

MAGIC: Final = b"SRBKUP"
WHOLE: Final = 1
INCREMENT: Final = 2
LISTED_AT_ONCE: Final = 1_000
"""The maximum number of record keys in one LIST part of an incremental backup."""
MAX_PART_BYTES: Final = 2_000_000
END_KIND: Final = "backup-end"
EXPORT_NAME: Final = r"\A[0-9]{20}-[a-z2-7]{26}\.links\Z"
_EXPORT_KEY: Final = bytes(STREAM_KEY_SIZE)
_FRAME: Final = struct.Struct(">IB")
_LISTED: Final = struct.Struct(f">{ENGINE_KEY_SIZE}sQ")

Time = Annotated[float, msgspec.Meta(ge=0, lt=2**37)]
"""A Unix timestamp in seconds, limited to the range that can be formatted as a date."""


class PartType(IntEnum):
    """The types of the parts (length-prefixed sections) that make up a backup file."""

    HEAD = 1
    KEYS = 2
    KEYRING = 3
    RECORD = 4
    AUDIT_RECORD = 5
    END = 6
    LIST = 7
    EXPORT = -1
    """A chunk of an exported audit log file. On disk, it has the type number of AUDIT_RECORD."""


_TYPES: Final = {int(part_type): part_type for part_type in PartType}
_ENTRIES: Final = frozenset({PartType.RECORD, PartType.AUDIT_RECORD, PartType.END})
_FOLLOWING: Final[dict[int, frozenset[int]]] = {
    0: frozenset({PartType.HEAD}),
    PartType.HEAD: frozenset({PartType.KEYS}),
    PartType.KEYS: frozenset({PartType.KEYRING}),
    PartType.KEYRING: _ENTRIES,
    PartType.RECORD: _ENTRIES,
    PartType.AUDIT_RECORD: _ENTRIES - {PartType.RECORD},
}
"""For each part type, the part types that may come next in a full backup.

The key 0 stands for the start of the file.
"""
_FOLLOWING_IN_INCREMENT: Final = _FOLLOWING | {
    PartType.KEYRING: frozenset({PartType.LIST}),
    PartType.LIST: _ENTRIES | {PartType.LIST},
}


class Head(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The unencrypted header of a backup."""

    cluster_id: str
    trust_domain: str
    revision: str
    """The store's revision at the time of the backup, including the incarnation."""
    at: Time
    records: int
    """The number of records in this file, without audit records."""
    release: str
    """The release that wrote the file."""
    base: str = ""
    """For an incremental backup, the SHA-256 at the end of its base backup, in hex."""
    listed: int = 0
    """The number of record keys that an incremental backup lists; 0 for a full backup.

    An incremental backup lists every record in the store, including the unchanged records.
    """
    keys: str = ""
    """A digest of the cluster's keys and CAs, used to detect later changes (`backup.due`)."""
    due: bool = False
    """Whether this backup was due because keys or values changed after the last backup.

    If so, the client should tell the manager once it has saved this backup. The manager then stops
    warning that a backup is needed.
    """
    without_quorum: bool = False
    """Whether the backup may be outdated, because no majority of managers confirmed it."""
    trimmed: int = 0
    """How many times the audit log has been trimmed. Each trim produced one export file."""
    exported: int = 0
    """The number of the last audit export file that is backed up.

    Each trim of the audit log writes one numbered export file. All available files up to this
    number are in this backup, or in the backups that it builds on.
    """
    exports: int = 0
    """The number of exported audit log files in this backup."""
    export_bytes: int = 0


class ExportPiece(msgspec.Struct, frozen=True, array_like=True):
    """One chunk of an exported audit log file, as stored in a backup."""

    name: Annotated[str, msgspec.Meta(pattern=EXPORT_NAME)]
    """The name of the exported audit log file. A restore recreates the file under this name."""
    modified_at: Time
    content: bytes


class KeySlot(msgspec.Struct, frozen=True):
    """A copy of the store's root key, encrypted for one unlock key or recovery key."""

    key_id: str
    """Identifies the unlock key or recovery key that decrypts this slot.

    An unlock key appears as "unlock-ID", and a recovery key as "ID". Older clusters have a single
    unlock key without an id, which appears as "".
    """
    sealed: bytes


class Part(NamedTuple):
    """One typed, length-prefixed section of a backup file."""

    type: PartType
    content: bytes
    before: bytes
    """For the END part, the SHA-256 of all preceding bytes; empty for other parts."""


class BackupWriter:
    """Encodes a backup; each method returns the next bytes of the file."""

    def __init__(self, keyring: Keyring, entropy: Entropy) -> None:
        self._keyring = keyring
        self._entropy = entropy
        self._digest = hashlib.sha256()
        self._audit_record_count = 0

    def head(
        self,
        head: bytes,
        slots: tuple[KeySlot, ...],
        wrapped_keyring: bytes,
        file_format: int = WHOLE,
    ) -> bytes:
        """Encode the start of the backup file: magic, header, key slots and keyring.

        `head` is the JSON-encoded `Head`. Pass the same bytes as to `seal_root_key`, or the slots
        cannot be decrypted. `wrapped_keyring` is the keyring, encrypted with the root key.
        """
        return (
            self._add(MAGIC + file_format.to_bytes(2))
            + self._part(PartType.HEAD, head)
            + self._part(PartType.KEYS, msgspec.msgpack.encode(slots))
            + self._part(PartType.KEYRING, wrapped_keyring)
        )

    def listed(self, records: Iterable[tuple[bytes, int]]) -> bytes:
        """Encode a LIST part, in which an incremental backup lists the existing records.

        Each item of `records` is a record's storage key and its generation (write counter).
        """
        return self._part(PartType.LIST, b"".join(_LISTED.pack(*pair) for pair in records))

    def record(self, key: bytes, sealed: bytes) -> bytes:
        """Encode an encrypted record for the backup file. Records must precede audit records."""
        return self._part(PartType.RECORD, key + sealed)

    def audit_record(self, key: bytes, sealed: bytes) -> bytes:
        """Encode an encrypted audit record for the backup file."""
        self._audit_record_count += 1
        return self._part(PartType.AUDIT_RECORD, key + sealed)

    def export(self, piece: ExportPiece) -> bytes:
        """Encode a chunk of an exported audit log file. Chunks must follow the audit records."""
        return self._part(PartType.AUDIT_RECORD, _EXPORT_KEY + msgspec.msgpack.encode(piece))

    def end(self) -> bytes:
        """Encode the end of the backup file: the authenticated END part and the final SHA-256."""
        sealed = seal_record(
            self._keyring,
            kind=END_KIND,
            engine_key=self._digest.digest(),
            generation=self._audit_record_count,
            plaintext=b"",
            entropy=self._entropy,
        )
        return self._part(PartType.END, sealed) + self._digest.digest()

    def _part(self, part_type: PartType, content: bytes) -> bytes:
        return self._add(_FRAME.pack(len(content), part_type) + content)

    def _add(self, data: bytes) -> bytes:
        self._digest.update(data)
        return data


def read_parts(read: Callable[[int], bytes]) -> Iterator[Part]:
    """Yield the parts of a backup file, and verify the SHA-256 at the end of the file.

    `read(n)` must return `n` bytes, except at the end of the file. Raises InvalidRequest for an
    unknown file format, and IntegrityError for a damaged file.
    """
    start = read(len(MAGIC) + 2)
    if not start.startswith(MAGIC):
        raise InvalidRequest("this is not a backup; name a file from `strongroom backup create`")
    if len(start) < len(MAGIC) + 2:
        raise _make_truncation_error()
    file_format = int.from_bytes(start[len(MAGIC) :])
    if file_format not in {WHOLE, INCREMENT}:
        raise InvalidRequest(
            f"the backup has format {file_format}, which this release cannot read; use the release "
            "that wrote it, or a later one"
        )
    following = _FOLLOWING if file_format == WHOLE else _FOLLOWING_IN_INCREMENT
    digest = hashlib.sha256(start)
    last = 0
    # A large backup has hundreds of thousands of parts, and looking up members of an enum is slow.
    types, end, audit_type = _TYPES, int(PartType.END), int(PartType.AUDIT_RECORD)
    while last != end:
        frame = _read(read, _FRAME.size)
        size, number = _FRAME.unpack(frame)
        if size > MAX_PART_BYTES or number not in following[last]:
            raise _make_damage_error()
        content = _read(read, size)
        last = number
        before = digest.digest() if number == end else b""
        digest.update(frame + content)
        if number == end and (_read(read, aead.DIGEST_SIZE) != digest.digest() or read(1)):
            raise _make_damage_error()
        is_export = number == audit_type and content.startswith(_EXPORT_KEY)
        yield Part(PartType.EXPORT if is_export else types[number], content, before)


def decode_head(content: bytes) -> Head:
    """Decode the `content` of a backup's HEAD part. Raises IntegrityError if it is malformed."""
    try:
        return msgspec.json.decode(content, type=Head)
    except UNDECODABLE:
        raise _make_damage_error() from None


def decode_slots(content: bytes) -> tuple[KeySlot, ...]:
    """Decode the `content` of a backup's KEYS part. Raises IntegrityError if it is malformed."""
    try:
        return msgspec.msgpack.decode(content, type=tuple[KeySlot, ...])
    except UNDECODABLE:
        raise _make_damage_error() from None


def decode_export_piece(part: Part) -> ExportPiece:
    """Decode an EXPORT part of a backup. Raises IntegrityError if it is malformed."""
    try:
        return msgspec.msgpack.decode(part.content[len(_EXPORT_KEY) :], type=ExportPiece)
    except UNDECODABLE:
        raise _make_damage_error() from None


def entry_of(part: Part) -> tuple[bytes, bytes]:
    """Split a backup's RECORD or AUDIT_RECORD part into storage key and encrypted content."""
    size = ENGINE_KEY_SIZE if part.type is PartType.RECORD else STREAM_KEY_SIZE
    return part.content[:size], part.content[size:]


def listed_in(part: Part) -> Iterator[tuple[bytes, int]]:
    """Yield the storage key and generation (write counter) of each record in a LIST part.

    Raises IntegrityError if the part is malformed.
    """
    if len(part.content) % _LISTED.size:
        raise _make_damage_error()
    return _LISTED.iter_unpack(part.content)


def check_end(keyring: Keyring, end: Part, audit_record_count: int) -> None:
    """Verify a backup's END part, which proves that no earlier part was tampered with.

    `audit_record_count` is the number of audit records that were read from the file. Raises
    IntegrityError if the file's content or that number does not match the END part.
    """
    try:
        opened = open_record(keyring, kind=END_KIND, engine_key=end.before, sealed=end.content)
    except OpenFailed:
        raise _make_damage_error() from None
    if opened.generation != audit_record_count:
        raise _make_damage_error()


def _read(read: Callable[[int], bytes], size: int) -> bytes:
    content = read(size)
    if len(content) != size:
        raise _make_truncation_error()
    return content


def _make_truncation_error() -> IntegrityError:
    return IntegrityError("the backup is cut off; use another copy of it, or an earlier backup")


def _make_damage_error() -> IntegrityError:
    return IntegrityError("the backup was changed; use another copy of it, or an earlier backup")
