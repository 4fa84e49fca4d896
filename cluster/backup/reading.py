"""Opens and verifies a backup, on any machine, without a cluster. Changes nothing.

A backup should be checked before it is needed. There are three levels of checking:

- `check_file` detects a truncated or damaged file. It needs no key.
- `OpenBackup` needs a key, and also detects a forged file.
- `Verification` decrypts everything, and compares the records with the audit log.

A starting manager makes the same checks as `Verification`, so a backup that passes can be restored.

A backup consists of a full backup file and any number of increments. `OpenBackup` reassembles the
store from all these files. `backup.file` defines the format.
"""

import os
from collections import Counter
from collections.abc import Generator, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from strongroom.cluster.backup.file import (
    ExportPiece,
    Head,
    KeySlot,
    Part,
    PartType,
    check_end,
    decode_export_piece,
    decode_head,
    decode_slots,
    entry_of,
    listed_in,
    read_parts,
)
from strongroom.cluster.backup.keys import OpeningKey, open_root_key
from strongroom.cluster.protocol import errors
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.seal import aead
from strongroom.cluster.seal.envelope import Opened, open_record, peek
from strongroom.cluster.seal.keyring import PREFIX_SIZE, Keyring
from strongroom.cluster.store.audit_chain import AUDIT_KIND, ChainHead, trimmed_head
from strongroom.cluster.store.migration import Sealed
from strongroom.cluster.store.records import audit
from strongroom.cluster.store.records.cluster import AuthorityRecord, ClusterRecord
from strongroom.cluster.store.records.codec import decode, decode_audit
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.records.members import NodeRecord, OperatorRecord
from strongroom.cluster.store.start_check import ChainSummary

PROGRESS_EVERY: Final = 1_000


@dataclass(frozen=True, slots=True)
class Cover:
    """The start of a backup file: its header and its encrypted keys.

    Like the cover of a book, it can be read without opening the backup, so no key is needed.
    """

    head: Head
    encoded_head: bytes
    slots: tuple[KeySlot, ...]
    """The root key, sealed once for each key that opens the backup."""
    wrapped_keyring: bytes


def read_cover(path: Path) -> Cover:
    """Read the header and the sealed keys at the start of a backup file.

    Raises InvalidRequest, IntegrityError or OSError.
    """
    with path.open("rb") as file:
        return _decode_cover(read_parts(file.read))


def _decode_cover(parts: Iterator[Part]) -> Cover:
    head, slots, keyring = (next(parts).content for _ in range(3))
    return Cover(decode_head(head), head, decode_slots(slots), keyring)


def read_covers(paths: Sequence[Path]) -> tuple[Cover, ...]:
    """Read the header and sealed keys of a full backup and of each increment, oldest first.

    Raises InvalidRequest unless each increment is based on the file before it in `paths`. Also
    raises the errors of `read_cover`.
    """
    covers = []
    for path in paths:
        with _name_file(path, paths):
            covers.append(read_cover(path))
    names = {digest_of(path): path.name for path in paths}
    expected = ""
    for path, cover in zip(paths, covers, strict=True):
        base = cover.head.base
        is_foreign = cover.head.cluster_id != covers[0].head.cluster_id
        if is_foreign or base != expected:
            check_files(paths)  # a damaged file does not fit the others either
            if is_foreign:
                raise errors.InvalidRequest(
                    f"{path.name} is of another cluster than {paths[0].name}"
                )
            if not base:
                raise errors.InvalidRequest(
                    f"{path.name} is a whole backup; name it alone, or first"
                )
            if base in names:
                raise errors.InvalidRequest(
                    f"{path.name} continues {names[base]}; name it directly after that file"
                )
            raise errors.InvalidRequest(
                f"{path.name} is an increment, and the file that it continues is missing before "
                "it; see `strongroom backup ls`"
            )
        expected = digest_of(path)
    return tuple(covers)


def digest_of(path: Path) -> str:
    """Return the SHA-256 digest stored at the end of a backup, in hex, without verifying it."""
    with path.open("rb") as file:
        file.seek(-aead.DIGEST_SIZE, os.SEEK_END)
        return file.read().hex()


def check_file(path: Path) -> int:
    """Check a backup file for damage, and count its records and audit records.

    Needs no decryption key. Raises IntegrityError if the file was truncated or changed, and also
    the errors of `read_cover`.
    """
    with path.open("rb") as file:
        entries = (PartType.RECORD, PartType.AUDIT_RECORD)
        return sum(part.type in entries for part in read_parts(file.read))


def check_files(paths: Sequence[Path]) -> None:
    """Run `check_file` on each file; if there are several, the error names the damaged file."""
    for path in paths:
        with _name_file(path, paths):
            check_file(path)


@contextmanager
def _name_file(path: Path, paths: Sequence[Path]) -> Iterator[None]:
    """Add the file's name to errors about an invalid file that the `with` block raises.

    `path` is the file being read, and `paths` lists all files of the backup. If there is only one
    file, no name is needed.
    """
    try:
        yield
    except (errors.IntegrityError, errors.InvalidRequest) as error:
        if len(paths) == 1:
            raise
        raise type(error)(f"{path.name}: {error.message}") from None


@dataclass(frozen=True, slots=True)
class OpenBackup:
    """A backup whose keys are decrypted, so that its records can be read.

    It consists of a full backup file and any increments.
    """

    paths: tuple[Path, ...]
    covers: tuple[Cover, ...]
    root_key: SecretBytes
    keyring: Keyring
    kinds: Mapping[bytes, str]
    """Maps the prefix of a key in the storage engine to the kind of record stored there."""

    @classmethod
    def open(cls, path: Path, key: OpeningKey, *increments: Path) -> OpenBackup:
        """Open a backup and its increments, without reading the records yet.

        Raises:

        - PermissionDenied if `key` does not decrypt the newest file.
        - InvalidRequest if a file has an unsupported format, or the files do not form a chain.
        - IntegrityError if a file is damaged.
        - OSError if a file cannot be read.
        """
        paths = path, *increments
        last = read_covers(paths)[-1]
        try:
            return cls.with_root_key(paths, open_root_key(key, last.slots, last.encoded_head))
        except errors.PermissionDenied, errors.OpenFailed:
            check_files(paths)  # the right key does not open a damaged beginning either
            raise

    @classmethod
    def with_root_key(cls, paths: tuple[Path, ...], root_key: SecretBytes) -> OpenBackup:
        """Open a backup with the cluster's root key instead of an unlock key or recovery key.

        Raises the errors of `open`, except PermissionDenied.
        """
        covers = read_covers(paths)
        keyrings = [Keyring.unwrap(root_key, cover.wrapped_keyring) for cover in covers]
        # An old record may be sealed with the key of an epoch that the last file no longer has. An
        # epoch has the same key in every file, so the keyrings can be merged.
        epochs = {epoch: key for earlier in keyrings for epoch, key in earlier.epochs.items()}
        keyring = replace(keyrings[-1], epochs=epochs)
        kinds = {keyring.kind_prefix(kind.value): kind.value for kind in Kind}
        return cls(paths, covers, root_key, keyring, kinds)

    @property
    def cover(self) -> Cover:
        """The header and sealed keys of the backup's newest file."""
        return self.covers[-1]

    def check(self) -> int:
        """Check the files without decrypting them, and count their records and audit records.

        Raises IntegrityError for a file that was cut off or changed.
        """
        counts = [check_file(path) for path in self.paths]
        # The audit records of all files count, but of the records only those that the last file
        # lists.
        audit_records = sum(counts) - sum(cover.head.records for cover in self.covers)
        return audit_records + (self.cover.head.listed or self.cover.head.records)

    def founding_records(self) -> tuple[ClusterRecord, AuthorityRecord]:
        """Return the two records that identify the cluster in the backup.

        They are the `ClusterRecord` and the record of the active control CA. Both are near the
        start of the backup. Raises IntegrityError if either is missing.
        """
        cluster: ClusterRecord | None = None
        control: AuthorityRecord | None = None
        with closing(self.entries()) as entries:
            for sealed in entries:
                if sealed.kind not in {Kind.CLUSTER, Kind.AUTHORITY}:
                    continue
                match decode(Kind(sealed.kind), self.open_entry(sealed).plaintext):
                    case ClusterRecord() as cluster:
                        pass
                    case AuthorityRecord(role="control", active=True) as control:
                        pass
                    case _:
                        pass
                if cluster is not None and control is not None:
                    return cluster, control
        raise errors.IntegrityError("the backup has no cluster in it; use an earlier one")

    def open_entry(self, sealed: Sealed) -> Opened:
        """Return the content of a record or audit record. Raises IntegrityError."""
        try:
            return open_record(
                self.keyring, kind=sealed.kind, engine_key=sealed.key, sealed=sealed.value
            )
        except errors.OpenFailed:
            raise errors.IntegrityError(
                f"a record of kind {sealed.kind} in the backup cannot be opened; use an earlier "
                "backup"
            ) from None

    def entries(self) -> Generator[Sealed]:
        """Yield every record of the backup, and then the audit records in commit order.

        Raises IntegrityError if a file was truncated or changed. That error may come only after the
        last entry.
        """
        if len(self.paths) > 1:
            yield from self._join_files()
            return
        for part in self._read_parts_of(0):
            if part.type is not PartType.EXPORT:
                yield self._entry_in(part)

    def export_pieces(self) -> Iterator[ExportPiece]:
        """Yield the chunks of the exported audit logs that the backup contains.

        Raises IntegrityError if a backup file was truncated or changed.
        """
        for number, cover in enumerate(self.covers):
            for part in self._read_parts_of(number) if cover.head.exports else ():
                if part.type is PartType.EXPORT:
                    yield decode_export_piece(part)

    def _join_files(self) -> Generator[Sealed]:
        """Yield the combined content of a full backup and its increments.

        The records come first, and then the audit records. Each file is therefore read twice.
        """
        streams: list[str] = []
        trimmed: dict[str, int] = {}
        for sealed in self._read_newest_records():
            if sealed.kind in {Kind.AUDIT_STREAM, Kind.AUDIT_CHECKPOINT}:
                match decode(Kind(sealed.kind), self.open_entry(sealed).plaintext):
                    case audit.AuditStreamRecord() as stream:
                        streams.append(stream.id)
                    case audit.AuditCheckpointRecord() as checkpoint:
                        trimmed = {head.stream: head.sequence for head in checkpoint.heads}
                    case _:
                        pass
            yield sealed
        # Three kinds of audit records are left out: those that were trimmed after their file was
        # created, those of removed chains, and repetitions, which an increment may have if it was
        # made without a majority.
        last_sequences = {
            self.keyring.stream_prefix(stream_id): trimmed.get(stream_id, 0)
            for stream_id in streams
        }
        for number in range(len(self.paths)):
            for part in self._read_parts_of(number):
                if part.type is not PartType.AUDIT_RECORD:
                    continue
                key, _entry_in = entry_of(part)
                prefix, sequence = key[:PREFIX_SIZE], int.from_bytes(key[PREFIX_SIZE:])
                if sequence > last_sequences.get(prefix, sequence):
                    last_sequences[prefix] = sequence
                    yield self._entry_in(part)

    def _read_newest_records(self) -> Generator[Sealed]:
        """Yield each record that existed when the newest increment was written.

        If several of the backup's files contain the record, the newest copy is used.
        """
        wanted: dict[bytes, int] = {}
        """The records still to be found: maps each storage key to the expected write count."""
        last = len(self.paths) - 1
        for number in range(last, -1, -1):
            for part in self._read_parts_of(number):
                if part.type is PartType.LIST and number == last:
                    wanted.update(listed_in(part))
                if part.type is not PartType.RECORD:
                    continue
                key, sealed = entry_of(part)
                generation = wanted.pop(key, None)
                if generation is None:
                    continue  # removed, or in a later file
                if peek(sealed).generation != generation:
                    raise _incomplete_error()
                yield self._entry_in(part)
        if wanted:
            raise _incomplete_error()

    def _entry_in(self, part: Part) -> Sealed:
        """Return the sealed record or audit record that one part of a backup file contains."""
        key, sealed = entry_of(part)
        if part.type is PartType.AUDIT_RECORD:
            return Sealed(AUDIT_KIND, key, sealed)
        kind = self.kinds.get(key[:PREFIX_SIZE])
        if kind is None:
            raise errors.InvalidRequest(
                "the backup has records that this release cannot read; use the release "
                f"that wrote it ({self.cover.head.release}), or a later one"
            )
        return Sealed(kind, key, sealed)

    def _read_parts_of(self, number: int) -> Iterator[Part]:
        """Yield the parts of one file of the backup, skipping the header and the keys.

        `number` selects the file: 0 is the full backup, 1 is the first increment, and so on. The
        file's final END part is verified, but not yielded.
        """
        count: Counter[PartType] = Counter()
        cover = self.covers[number]
        with self.paths[number].open("rb") as file, _name_file(self.paths[number], self.paths):
            parts = read_parts(file.read)
            if _decode_cover(parts) != cover:
                raise errors.IntegrityError("the backup was replaced while it was read; try again")
            for part in parts:
                if part.type is PartType.END:
                    check_end(self.keyring, part, count[PartType.AUDIT_RECORD])
                    break
                count[part.type] += 1
                yield part
        if count[PartType.RECORD] != cover.head.records:
            raise errors.IntegrityError("the backup does not have as many records as it says")


def _incomplete_error() -> errors.IntegrityError:
    return errors.IntegrityError(
        "the increments need records that the backups before them lack; use an earlier backup"
    )


class Verification:
    """Verifies a backup and counts its contents; iterate over `run` to do the work."""

    def __init__(self, backup: OpenBackup) -> None:
        self.records: Counter[str] = Counter()
        """The number of records of each kind."""
        self.audit_record_count = 0
        self.checkpoint: audit.AuditCheckpointRecord | None = None
        """The point up to which the audit log was trimmed; earlier records are in export files."""
        self.exports: set[str] = set()
        """The names of the audit log's export files that the backup contains."""
        self.nodes: list[dict[str, object]] = []
        """Name and labels of the nodes that are not evicted."""
        self.operators: list[dict[str, object]] = []
        """Name, role and labels of the operators that are not removed."""
        self._backup = backup
        self._keyring = backup.keyring
        self._chains = ChainSummary(0, None, {})
        self._registered: set[str] = set()
        self._summaries: dict[str, audit.AuditSummaryRecord] = {}

    def run(self) -> Iterator[int]:
        """Verify the whole backup, periodically yielding the number of entries read so far.

        Raises IntegrityError, and the errors of `OpenBackup.entries`.
        """
        try:
            yield from self._verify()
        except errors.IntegrityError, errors.InvalidRequest:
            check_files(self._backup.paths)  # if only this copy is damaged, another one will do
            raise

    def _verify(self) -> Iterator[int]:
        for number, sealed in enumerate(self._backup.entries()):
            if sealed.kind == AUDIT_KIND:
                self._verify_audit_record(sealed)
            else:
                self._verify_record(Kind(sealed.kind), sealed)
            if number % PROGRESS_EVERY == 0:
                yield number
        self._check_chains()
        self.audit_record_count = self._chains.audit_record_count
        for piece in self._backup.export_pieces():
            self.exports.add(piece.name)

    def _verify_record(self, kind: Kind, sealed: Sealed) -> None:
        """Check that a record decrypts, and that its engine key matches its id.

        The record is remembered, so that `_check_chains` can compare it with the audit log.
        """
        opened = self._backup.open_entry(sealed)
        record = decode(kind, opened.plaintext)
        if self._keyring.engine_key(kind.value, record.id) != sealed.key:
            raise errors.IntegrityError("the backup has a record under the key of another record")
        self.records[kind.value] += 1
        self._chains.present[sealed.key] = kind, opened.generation
        match record:
            case audit.AuditStreamRecord():
                self._registered.add(record.id)
            case audit.AuditCheckpointRecord():
                self.checkpoint = self._chains.checkpoint = record
            case audit.AuditSummaryRecord():
                self._summaries[record.id] = record
            case NodeRecord(revoked_at=None):
                self.nodes.append({"name": record.name, "labels": record.labels})
            case OperatorRecord(removed_at=None):
                self.operators.append(
                    {"name": record.id, "role": record.role.value, "labels": record.labels}
                )
            case _:
                pass

    def _verify_audit_record(self, sealed: Sealed) -> None:
        """Check that an audit record follows the one before it in its chain."""
        opened = self._backup.open_entry(sealed)
        record = decode_audit(opened.plaintext)
        stream = record.stream
        heads = self._chains.heads
        # All records come before the first audit record, so the checkpoint is known by now.
        if not heads:
            heads.update(self._trimmed_heads())
        start = ChainHead(record.manager_id, record.boot, record.lane)
        if self._keyring.stream_key(stream, record.sequence) != sealed.key:
            raise errors.AuditChainBroken(
                "the backup has an audit link under the key of another one"
            )
        heads[stream] = heads.get(stream, start).after(record)
        self._chains.add_audit_record(self._keyring, stream, record)

    def _trimmed_heads(self) -> dict[str, ChainHead]:
        trimmed = () if self.checkpoint is None else self.checkpoint.heads
        return {head.stream: trimmed_head(head) for head in trimmed}

    def _check_chains(self) -> None:
        """Check that the backup has exactly the records that its audit log says were written.

        A manager makes the same check when it starts. Raises IntegrityError or AuditChainBroken.
        """
        heads = self._chains.heads or self._trimmed_heads()
        if self._registered - heads.keys():
            raise errors.AuditChainBroken("an audit chain in the backup has no links")
        if self.checkpoint is not None:
            for number in range(self.checkpoint.pieces):
                piece = self._summaries.get(audit.summary_id(self.checkpoint.summary, number))
                if piece is None:
                    raise errors.AuditChainBroken("a piece of the checkpoint's summary is missing")
                self._chains.take(piece.present)
        kinds = {self._keyring.kind_prefix(kind.value): kind for kind in Kind}
        self._chains.compare(lambda key: kinds.get(key[:PREFIX_SIZE]))
        if self._chains.wrong:
            kind, what = self._chains.wrong[0]
            raise errors.IntegrityError(f"the backup is not intact: {what} (kind {kind})")
