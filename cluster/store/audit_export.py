"""Writes and verifies audit export files, which archive records trimmed from the audit log.

Each export file is on one manager's disk. The file is written with the suffix `.part` and renamed
after it is flushed, so a file with its final name is complete. The audit records are re-encrypted
with a keyring made for this file alone. That keyring is stored in the file, encrypted with the root
key. So the file stays readable after the store's old record keys are destroyed. Without the root
key, the file reveals only the sizes of its records.

A file has a head, one frame for each audit record, and a last frame. Each frame is sealed together
with its position (a u64, counted from 1), so frames cannot be reordered.

    head         magic "SRAUDT" | format u16 = 1 | size u32 | wrapped keyring
    frame        size u32 | sealed audit record of kind "audit-export"
    last frame   size u32 | sealed checkpoint record of kind "audit-export-end"

A *checkpoint* here says up to which record each chain was trimmed, and names the export file. The
store keeps the latest checkpoint. `verify_archive` compares it with a manager's files, and checks
that each file continues the previous file. That second check is impossible if the previous file is
on another manager. Source: ADR 0011.
"""

import struct
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import BinaryIO, Final, Self

import msgspec

from strongroom.cluster.host.durable import PART, NewFile, flush_directory
from strongroom.cluster.host.system import Entropy
from strongroom.cluster.protocol.errors import AuditChainBroken, InvalidRequest, OpenFailed
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.seal.envelope import open_record, seal_record
from strongroom.cluster.seal.keyring import Keyring
from strongroom.cluster.store.audit_chain import NO_DIGEST, ChainHead, trimmed_head
from strongroom.cluster.store.records.audit import AuditCheckpointRecord, AuditRecord
from strongroom.cluster.store.records.codec import decode, decode_audit, encode
from strongroom.cluster.store.records.kinds import Kind

MAGIC: Final = b"SRAUDT\x00\x01"
RECORD_KIND: Final = "audit-export"
END_KIND: Final = "audit-export-end"
SUFFIX: Final = ".links"
MAX_FRAME_BYTES: Final = 2_000_000
_SIZE: Final = struct.Struct(">I")


class AuditExport:
    """Writes an audit export file, which archives records trimmed from the audit log.

    Call `open`, then `add` for each record, and finally `finish` or `discard`.
    """

    def __init__(self, file: NewFile, keyring: Keyring, entropy: Entropy) -> None:
        self.path = file.path
        self._file = file
        self._unwrap_keyring = keyring
        self._entropy = entropy
        self._place = 0

    @classmethod
    def open(cls, path: Path, keyring: Keyring, wrapped: bytes, entropy: Entropy) -> Self:
        """Create an audit export file at `path`, and write its header. Raises OSError.

        `keyring` must be made for this file alone. `wrapped` is the same keyring, encrypted with
        the root key.

        A missing directory is created with mode 0700. Unfinished exports in the directory are
        deleted.
        """
        path.parent.mkdir(mode=0o700, exist_ok=True)
        for left in path.parent.glob(f"*{PART}"):
            left.unlink()
        file = NewFile(path)
        file.content.write(MAGIC + _SIZE.pack(len(wrapped)) + wrapped)
        return cls(file, keyring, entropy)

    def add(self, record: AuditRecord) -> None:
        """Append `record` to the export file. Raises OSError.

        The records of each audit chain must be added in sequence order.
        """
        self._write(RECORD_KIND, encode(record))

    def finish(self, checkpoint: AuditCheckpointRecord) -> None:
        """Append `checkpoint`, flush the export file to disk, and give it its final name.

        Raises OSError.
        """
        self._write(END_KIND, encode(checkpoint))
        self._file.finish()
        self._file.close()
        flush_directory(self.path.parent.parent)

    def discard(self) -> None:
        """Close and delete the export file if it has not been finished."""
        self._file.close()

    def _write(self, kind: str, plaintext: bytes) -> None:
        self._place += 1
        sealed = seal_record(
            self._unwrap_keyring,
            kind=kind,
            engine_key=_place(self._place),
            generation=self._place,
            plaintext=plaintext,
            entropy=self._entropy,
        )
        self._file.content.write(_SIZE.pack(len(sealed)) + sealed)


class ExportReader:
    """Reads and verifies one audit export file.

    The attribute `checkpoint` is None until `read_records` has reached the end of the file.
    """

    def __init__(
        self,
        path: Path,
        root_key: SecretBytes,
        behind: AuditCheckpointRecord | None = None,
        former: Sequence[SecretBytes] = (),
    ) -> None:
        """Prepare to read the audit export file at `path`.

        To check that the file continues the previous export, pass that export's checkpoint as
        `behind`. `former` lists earlier root keys, which decrypt older files.
        """
        self._path = path
        self._root_keys = root_key, *former
        self.checkpoint: AuditCheckpointRecord | None = None
        heads = () if behind is None else behind.heads
        self._heads = {head.stream: trimmed_head(head) for head in heads}
        self._seen_streams: set[str] = set()
        """The names of the audit chains from which a record has been read in this export file."""

    def read_records(self) -> Iterator[AuditRecord]:
        """Yield every audit record in the export file, one audit chain after another.

        Raises AuditChainBroken if the file was truncated or altered, and OSError if it cannot be
        read.
        """
        with self._path.open("rb") as file:
            if file.read(len(MAGIC)) != MAGIC:
                raise AuditChainBroken("this is not an audit export")
            try:
                yield from self._read_frames(file, self._unwrap_keyring(_read_frame(file)))
            except OpenFailed:
                raise AuditChainBroken("an audit export cannot be opened") from None

    def _unwrap_keyring(self, wrapped: bytes) -> Keyring:
        for root_key in self._root_keys:
            with suppress(OpenFailed):
                return Keyring.unwrap(root_key, wrapped)
        raise OpenFailed

    def _read_frames(self, file: BinaryIO, keyring: Keyring) -> Iterator[AuditRecord]:
        place = 1
        while True:
            sealed = _read_frame(file)
            try:
                plaintext = _open_frame(keyring, RECORD_KIND, place, sealed)
            except OpenFailed:
                break
            record = decode_audit(plaintext)
            self._advance_head(record)
            yield record
            place += 1
        # The last frame is the checkpoint, and nothing may follow it.
        end = decode(Kind.AUDIT_CHECKPOINT, _open_frame(keyring, END_KIND, place, sealed))
        if not isinstance(end, AuditCheckpointRecord) or file.read(1):
            raise OpenFailed
        self._check_end(end)
        self.checkpoint = end

    def _advance_head(self, record: AuditRecord) -> None:
        # Without the previous file, the first audit record's reference to its predecessor cannot be
        # verified.
        previous = NO_DIGEST if record.sequence == 1 else record.previous
        start = ChainHead(
            record.manager_id, record.boot, record.lane, record.sequence - 1, previous
        )
        self._heads[start.stream] = self._heads.get(start.stream, start).after(record)
        self._seen_streams.add(start.stream)

    def _check_end(self, end: AuditCheckpointRecord) -> None:
        named = {head.stream: (head.sequence, head.digest) for head in end.heads}
        for stream, head in self._heads.items():
            if stream in self._seen_streams and named.get(stream) != (head.sequence, head.digest):
                raise AuditChainBroken(f"an audit export does not hold all links of {stream}")


def _place(number: int) -> bytes:
    return number.to_bytes(8)


def _open_frame(keyring: Keyring, kind: str, place: int, sealed: bytes) -> bytes:
    opened = open_record(keyring, kind=kind, engine_key=_place(place), sealed=sealed)
    return opened.plaintext


def _read_frame(file: BinaryIO) -> bytes:
    size = file.read(_SIZE.size)
    if len(size) != _SIZE.size or _SIZE.unpack(size)[0] > MAX_FRAME_BYTES:
        raise AuditChainBroken("an audit export was truncated or changed")
    frame = file.read(_SIZE.unpack(size)[0])
    if len(frame) != _SIZE.unpack(size)[0]:
        raise AuditChainBroken("an audit export was truncated or changed")
    return frame


@dataclass(frozen=True, slots=True)
class Archived:
    """The result of verifying one archived file (audit export).

    `wrong` says what is wrong with the file, and is empty if the file is intact.
    """

    name: str
    audit_record_count: int = 0
    checkpoint: AuditCheckpointRecord | None = None
    """The audit checkpoint at the end of the export file; None if verification failed."""
    behind: str = ""
    """The name of the previous export file, which this file continues; empty if not found."""
    wrong: str = ""


def archive_paths(directory: Path) -> list[Path]:
    """Return the paths of the audit export files in `directory`, oldest first.

    Each file name starts with a checkpoint number, so sorting by name gives this order.
    """
    return sorted(directory.glob(f"*{SUFFIX}"))


def archive_path(directory: Path, name: str) -> Path:
    """Return the path of the audit export file `name`; raise InvalidRequest if it is missing."""
    for path in archive_paths(directory):
        if path.name == name:
            return path
    raise InvalidRequest("there is no such file here; see `strongroom audit archives`")


def verify_archive(
    directory: Path,
    root_key: SecretBytes,
    newest: AuditCheckpointRecord | None,
    owner: str,
    former: Sequence[SecretBytes] = (),
) -> list[Archived]:
    """Verify every audit export file in `directory`, and return a result for each file.

    `owner` is this manager's id. `former` lists earlier root keys, which decrypt older files.

    `newest` is the store's latest checkpoint, which names the latest export file. If this manager
    wrote that file and it is missing, an extra result reports the loss.
    """
    root_keys = root_key, *former
    results: list[Archived] = []
    for path in archive_paths(directory):
        results.append(_verify_file(path, root_keys, results, newest))
    if (
        newest is not None
        and newest.exported_by == owner
        and newest.export not in {result.name for result in results}
    ):
        results.append(
            Archived(newest.export, wrong="the file that the checkpoint names is missing")
        )
    return results


def _verify_file(
    path: Path,
    root_keys: Sequence[SecretBytes],
    before: list[Archived],
    newest: AuditCheckpointRecord | None,
) -> Archived:
    """Verify the audit export file at `path`, and look for its predecessor in `before`.

    `before` has the results for this manager's earlier files. Finding no match is not an error. The
    predecessor may be on another manager, and a local candidate may be left over from a crash.

    `newest` is the store's latest checkpoint. If it names this file, the file must end with it.
    """
    alone = _read(path, root_keys, None)
    end = alone.checkpoint
    if end is None:
        return alone
    if (
        newest is not None
        and path.name == newest.export
        # Revisions start again in another engine, the checkpoint's too.
        and msgspec.structs.replace(end, revision=newest.revision) != newest
    ):
        return Archived(path.name, wrong="it does not end with the checkpoint that names it")
    for other in before:
        if other.checkpoint is not None and other.checkpoint.number == end.number - 1:
            together = _read(path, root_keys, other)
            if together.checkpoint is not None:
                return together
    return alone


def _read(path: Path, root_keys: Sequence[SecretBytes], behind: Archived | None) -> Archived:
    root_key, *former = root_keys
    reader = ExportReader(path, root_key, None if behind is None else behind.checkpoint, former)
    try:
        audit_record_count = sum(1 for _ in reader.read_records())
    except AuditChainBroken as error:
        return Archived(path.name, wrong=error.message)
    except OSError as error:
        return Archived(path.name, wrong=f"it cannot be read ({error.strerror})")
    return Archived(
        path.name, audit_record_count, reader.checkpoint, "" if behind is None else behind.name
    )
