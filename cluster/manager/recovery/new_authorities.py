"""Replaces all cryptographic keys in a backup, for `backup restore --new-authorities`.

This option is for a restore after a theft. Every restore creates a new root key, etcd CA and
manager TLS key, and invalidates the old certificates. The option adds these changes:

- All three CAs are new. The old control CA certificates are saved to verify old checkpoints.
- The records are encrypted with a new key.
- Each record gets a new name in the storage engine, because the key that derives these names (the
  index key) is new.
- The new unlock key replaces all unlock keys and recovery keys.
- Join tokens and stored API responses are dropped.
- Secret versions are marked as exposed, and digests of their values are recorded.
- Stored hooks are marked as exposed, and wait until they are added again.

The changes are made while the backup is read, so the new store never uses an old key.

A manager normally verifies its records against the audit log at startup. That cannot work here: the
log has the records' old names, and editing it would break its signatures. This module therefore
verifies the records first. It then appends their new names to the audit log.

Source: docs/how-to/disasters.md#restore-after-a-theft.
"""

from collections.abc import Generator, Iterator
from dataclasses import dataclass, field
from hashlib import sha256
from typing import Final, Self

import msgspec
from msgspec.structs import replace

from strongroom.cluster.backup.file import ExportPiece
from strongroom.cluster.backup.reading import OpenBackup, Verification
from strongroom.cluster.control.callers import LOCAL_ROOT
from strongroom.cluster.control.operations.exposed_values import exposed_value_record
from strongroom.cluster.control.operations.keys import FIRST, unlock_key_entry
from strongroom.cluster.control.rules.conversions import parked_rights
from strongroom.cluster.host.system import Clock, Entropy
from strongroom.cluster.manager.storage.new_cluster import new_authority_records
from strongroom.cluster.protocol.errors import IntegrityError, InvalidRequest
from strongroom.cluster.protocol.ids import FORMER_MANAGER, ManagerId, SecretId
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.seal.envelope import seal_record
from strongroom.cluster.seal.keyring import Keyring, new_keyring, root_key_id
from strongroom.cluster.seal.unlock import UnlockKey
from strongroom.cluster.store.audit_chain import AUDIT_KIND, ChainHead
from strongroom.cluster.store.audit_trim import PAIRS_PER_PIECE
from strongroom.cluster.store.migration import Sealed
from strongroom.cluster.store.records import secrets
from strongroom.cluster.store.records.audit import AuditCheckpointRecord, AuditRecord
from strongroom.cluster.store.records.cluster import (
    AuthorityRecord,
    ClusterRecord,
    FormerAuthorities,
    ManagerRecord,
    RootKeyRecord,
)
from strongroom.cluster.store.records.codec import decode, decode_audit, encode
from strongroom.cluster.store.records.exposed_values import ExposedValueRecord
from strongroom.cluster.store.records.hooks import HookRecord
from strongroom.cluster.store.records.kinds import Kind, Record
from strongroom.cluster.store.records.members import NameRecord, NodeRecord

_LEFT_OUT: Final = frozenset(
    {Kind.CLUSTER, Kind.AUTHORITY, Kind.RECOVERY_KEY, Kind.JOIN_TOKEN, Kind.REQUEST}
)
"""The record types that are not copied from a backup whose keys are being replaced."""


@dataclass(slots=True)
class _Survey:
    """Facts that a first pass collects from a backup, before its keys are replaced."""

    control: list[bytes] = field(default_factory=list)
    root_key_ids: list[str] = field(default_factory=list)
    checkpoint: AuditCheckpointRecord | None = None
    last_sequences: dict[str, int] = field(default_factory=dict)
    manager_id: str = ""
    """The id of an arbitrary manager in the backup.

    The restore adds an audit chain, and every chain must belong to some manager.
    """
    digests: dict[str, bytes] = field(default_factory=dict)
    """A digest of each secret value in the backup, keyed by the id of the value's record.

    The digests let the restored cluster recognise these stolen values. They are computed with the
    new keyring.
    """
    recorded: set[str] = field(default_factory=set)
    """The record ids of the secret values that the backup already lists as exposed."""
    leaked: set[str] = field(default_factory=set)
    """The record ids of the values that their secrets recognise as leaked."""
    parked: parked_rights.ParkedKeys = field(default_factory=parked_rights.ParkedKeys)
    count: int = 0
    """The number of records in the backup, including audit records. Used to report progress."""

    def read(self, backup: OpenBackup, keyring: Keyring) -> None:
        """Scan all of `backup` to fill in this object, computing digests with the new `keyring`."""
        for sealed in backup.entries():
            plaintext = backup.open_entry(sealed).plaintext
            self.count += 1
            if sealed.kind == AUDIT_KIND:
                audit_record = decode_audit(plaintext)
                self.last_sequences[audit_record.stream] = audit_record.sequence
            else:
                self._note_record(decode(Kind(sealed.kind), plaintext), keyring)

    def _note_record(self, record: Record, keyring: Keyring) -> None:
        match record:
            case AuthorityRecord(role="control"):
                self.control.append(record.certificate)
            case RootKeyRecord():
                self.root_key_ids.append(record.id)
            case AuditCheckpointRecord():
                self.checkpoint = record
                self.last_sequences |= {head.stream: head.sequence for head in record.heads}
            case ManagerRecord():
                self.manager_id = record.id
            case secrets.SecretRecord():
                numbers = (version.number for version in record.versions if version.leaked_digest)
                self.leaked |= {secrets.value_id(SecretId(record.id), number) for number in numbers}
            case secrets.SecretValueRecord():
                self.digests[record.id] = keyring.value_digest(record.value)
            case ExposedValueRecord():
                self.recorded.add(record.id)
            case NameRecord() if record.id == parked_rights.PARKED_KEYS_ID:
                self.parked = parked_rights.decode_parked(record, parked_rights.ParkedKeys)
            case _:
                pass


@dataclass(frozen=True, slots=True)
class RekeyedBackup(OpenBackup):
    """A verified backup whose records are re-encrypted with a new `keyring` as they are read.

    `root_key` is still the backup's original root key, which is needed to decrypt exported audit
    logs.
    """

    original: OpenBackup
    cluster: ClusterRecord
    authorities: tuple[AuthorityRecord, ...]
    survey: _Survey
    now_s: float
    entropy: Entropy

    @classmethod
    def create(
        cls, backup: OpenBackup, unlock_key: UnlockKey, clock: Clock, entropy: Entropy
    ) -> Self:
        """Verify `backup`, and generate replacements for all of its keys. This call blocks.

        `unlock_key` is the new unlock key. Raises InvalidRequest if `unlock_key` is already among
        the backup's unlock keys. Errors from `Verification.run` propagate.
        """
        for _ in Verification(backup).run():
            pass
        old, _ = backup.founding_records()
        half, now_s = unlock_key.half, clock.now_s()
        keyring, survey = new_keyring(entropy), _Survey()
        survey.read(backup, keyring)
        known = (*old.unlock_keys, *old.waiting_unlock_keys, *survey.parked.unlock_keys)
        verifiers = (old.unlock_verifier, *(key.verifier for key in known))
        if half.verifier in verifiers:
            raise InvalidRequest("new authorities need a new unlock key, not one of the backup")
        cluster = replace(
            old,
            unlock_verifier=half.verifier,
            unlock_keys=(unlock_key_entry(FIRST, half, now_s, LOCAL_ROOT.name),),
            waiting_unlock_keys=(),
            root_rotation=None,
            root_key_at=now_s,
            former_authorities=(
                *old.former_authorities,
                _build_former_authorities(backup, old, survey, now_s),
            ),
        )
        authorities = new_authority_records(old.trust_domain, clock, entropy)
        kinds = {keyring.kind_prefix(kind.value): kind.value for kind in Kind}
        return cls(
            backup.paths, backup.covers, backup.root_key, keyring, kinds,
            backup, cluster, authorities, survey, now_s, entropy,
        )  # fmt: skip

    def check(self) -> int:
        """Return roughly how many records the restore will write, including audit records.

        Despite its name, this override checks nothing, because `create` has verified the backup.
        """
        return self.survey.count + len(self.survey.digests)

    def founding_records(self) -> tuple[ClusterRecord, AuthorityRecord]:
        """Return the cluster's record and the record of the new control CA."""
        return self.cluster, next(record for record in self.authorities if record.role == "control")

    def entries(self) -> Generator[Sealed]:
        """Yield the backup's re-encrypted records, followed by its audit records in commit order.

        Raises IntegrityError if the backup is damaged.
        """
        if not self.survey.manager_id:
            raise IntegrityError("the backup has no manager in it; use an earlier one")
        # An old manager's chain counts as finished, so that a later trim removes it.
        head = ChainHead(ManagerId(self.survey.manager_id), self.entropy.id(), 0)
        written: list[tuple[bytes, int]] = []
        for record in (self.cluster, *self.authorities, head.registration(self.now_s)):
            yield self._seal_record(record, 1, written)
        for sealed in self.original.entries():
            opened = self.original.open_entry(sealed)
            if sealed.kind == AUDIT_KIND:
                yield self._seal_audit_record(decode_audit(opened.plaintext))
            elif sealed.kind not in _LEFT_OUT:
                for record in self._replace_record(decode(Kind(sealed.kind), opened.plaintext)):
                    is_same = record.kind == sealed.kind
                    yield self._seal_record(record, opened.generation if is_same else 1, written)
        for start in range(0, len(written), PAIRS_PER_PIECE):
            audit_record = head.build_next_record(
                (), tuple(written[start : start + PAIRS_PER_PIECE])
            )
            head = head.after(audit_record)
            yield self._seal_audit_record(audit_record)

    def export_pieces(self) -> Iterator[ExportPiece]:
        """Yield chunks of the backup's audit exports, still encrypted with the old root keys."""
        return self.original.export_pieces()

    def _replace_record(self, record: Record) -> Iterator[Record]:
        """Yield the records to restore in place of `record`, which comes from the backup.

        Most records are unchanged. But a secret's versions are marked as exposed, and nodes and
        managers lose their references to old keys.
        """
        match record:
            case secrets.SecretRecord():
                secret = replace(record, versions=tuple(map(self._mark_version, record.versions)))
                yield secret
                yield from self._record_digests(secret)
            case secrets.RotationRecord(finished_at=None) if record.version is not None:
                # Its value is stored already, but may not be among the secret's versions yet.
                yield replace(record, exposed_at=self.now_s)
            case ExposedValueRecord():
                yield replace(record, digest=self.survey.digests.get(record.id, record.digest))
            case HookRecord():
                yield replace(record, is_exposed=True)
            case NodeRecord(revoked_at=None):
                yield replace(record, serials=(), public_keys=(), not_after=0.0, join=None)
            case ManagerRecord():
                yield replace(
                    record, pending=None, root_key_share=None, unlock_keys={}, source_key_id=""
                )
            case _:
                yield record

    def _mark_version(self, version: secrets.SecretVersion) -> secrets.SecretVersion:
        if version.exposed_at is not None:
            return version
        return replace(version, exposed_at=self.now_s, exposed_by=FORMER_MANAGER)

    def _record_digests(self, secret: secrets.SecretRecord) -> Iterator[ExposedValueRecord]:
        """Yield records that hold the digests of the exposed values of `secret`.

        The digests let the cluster recognize an exposed value if someone stores it again.
        """
        for version in secret.versions:
            record_id = secrets.value_id(SecretId(secret.id), version.number)
            digest = self.survey.digests.get(record_id)
            if digest is not None and record_id not in self.survey.recorded:
                yield exposed_value_record(secret, version, digest, inherited=False)

    def _seal_record(
        self, record: Record, generation: int, written: list[tuple[bytes, int]]
    ) -> Sealed:
        key = self.keyring.engine_key(record.kind.value, record.id)
        written.append((key, generation))
        return self._seal(record.kind.value, key, generation, encode(record))

    def _seal_audit_record(self, audit_record: AuditRecord) -> Sealed:
        key = self.keyring.stream_key(audit_record.stream, audit_record.sequence)
        return self._seal(AUDIT_KIND, key, audit_record.sequence, encode(audit_record))

    def _seal(self, kind: str, key: bytes, generation: int, plaintext: bytes) -> Sealed:
        value = seal_record(
            self.keyring,
            kind=kind,
            engine_key=key,
            generation=generation,
            plaintext=plaintext,
            entropy=self.entropy,
        )
        return Sealed(kind, key, value)


def _build_former_authorities(
    backup: OpenBackup, cluster: ClusterRecord, survey: _Survey, now_s: float
) -> FormerAuthorities:
    """Return the facts about the replaced CAs and keys that the cluster still needs.

    For example, the old control CA certificates are needed to verify the audit log from before the
    restore.
    """
    checkpoint = survey.checkpoint
    has_destroyed_values = bool((survey.recorded | survey.leaked) - survey.digests.keys())
    return FormerAuthorities(
        replaced_at=now_s,
        as_of=backup.cover.head.at,
        incarnation_counter=cluster.incarnation_counter,
        incarnation_unique=cluster.incarnation_unique,
        control=tuple(survey.control),
        last_links=survey.last_sequences,
        root_key_ids=(*survey.root_key_ids, root_key_id(backup.root_key)),
        checkpoint_number=0 if checkpoint is None else checkpoint.number,
        checkpoint_digest=b"" if checkpoint is None else digest_checkpoint(checkpoint),
        index_key=backup.keyring.index_key if has_destroyed_values else SecretBytes(b""),
    )


def digest_checkpoint(checkpoint: AuditCheckpointRecord) -> bytes:
    """Return the SHA-256 of the record that says how far the audit log has been trimmed.

    The record's `revision` field is ignored, because a restore changes it.
    """
    return sha256(encode(msgspec.structs.replace(checkpoint, revision=0))).digest()
