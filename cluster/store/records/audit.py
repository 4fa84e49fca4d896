"""The records of the audit log, and the stored responses that make requests idempotent.

Nobody must be able to remove an audit entry unnoticed. So the entries of each transaction form an
*audit record*, which contains the digest of the previous audit record. The records thus form a
*chain*. With a single chain for the cluster, every write would wait for the previous write. So
there is a separate chain for each combination of manager, process start (`boot`) and sender of
transactions (`lane`).

To limit the size of the chains, a manager *trims* them. It exports the older audit records to a
file, deletes them from the store, and stores a *checkpoint* that says where each chain continues.
Source: ADR 0011.
"""

from collections.abc import Iterable
from typing import Final

import msgspec

from strongroom.cluster.protocol.ids import ManagerId
from strongroom.cluster.store.records.kinds import Kind, Record

CHECKPOINT_ID = "checkpoint"


class RequestRecord(Record, frozen=True, kw_only=True):
    """The stored response to an operator's write request. The id is the request id.

    If the client repeats the request, it gets this response, and the write is not executed again.
    """

    kind = Kind.REQUEST
    caller: str
    digest: str
    """A keyed SHA-256 digest of the request's method, path and body.

    The body may contain a secret value. An unkeyed digest would let anyone test guesses of that
    value.
    """
    status: int
    answer: bytes
    """The response body as JSON. It contains no secret value."""
    expires_at: float


class AuditChange(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One changed setting of an object. `control.rules.rights.record_changes` finds them."""

    object: str
    """The object's kind and name, such as `secret/db`."""
    setting: str
    old: str | None
    new: str | None


class AuditSubjects(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The objects in whose histories an entry belongs, besides its resource and what it changed."""

    existing: tuple[str, ...] = ()
    """The existing objects that the refused requests were about, such as `secret/db`.

    If the list was cut, it has `secret/*` for the secrets that were left out, and so on.
    """
    mentioned: tuple[str, ...] = ()
    """The objects that `detail` or `reason` names, so that a search need not read those texts."""


NO_SUBJECTS: Final = AuditSubjects()


class AuditEntry(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Who requested what, and whether it was allowed. Never contains a secret value."""

    at: float
    caller: str
    """Who made the request: a SPIFFE id, `local-root`, or `anonymous@address`."""
    action: str
    resource: str
    allowed: bool
    detail: str = ""
    count: int = 1
    """The number of identical refused requests that this audit entry represents."""
    request_id: str = ""
    """The id of the request that caused the audited action.

    Empty for refused requests and for most automatic actions.

    All entries of a secret's rotation share one id. That is the id of the starting request, or the
    rotation's own id if a schedule started it.
    """
    node: str = ""
    """The name of the receiving node, if this entry records a delivery."""
    delivered: tuple[str, ...] = ()
    """The secrets and configs sent to a node, if this entry records a delivery.

    Each item is `secret/NAME` or `config/NAME`. `detail` lists their ids in the same order. An
    entry from before store format 3 has only the ids, and no `node`.
    """
    address: str = ""
    """The IP address of the request's connection.

    Empty for the admin socket, and for what a manager does by itself.
    """
    changes: tuple[AuditChange, ...] = ()
    """What the action changed; `audit_limits` may shorten the list."""
    reason: str = ""
    """Why the request was refused, and with which token."""
    writes: tuple[tuple[bytes, int], ...] = ()
    """The engine key and generation (write counter) of each record that the action changed.

    Generation 0 means that the record was removed. At startup, a manager verifies the store against
    these pairs.
    """
    subjects: AuditSubjects | None = None
    """None in an entry from before store format 9, and in one that no policy check has made."""

    # Add no field here, but in `subjects`. With a sixteenth, msgspec gives every entry a longer
    # header, and so changes the digests of the stored chains.

    @property
    def objects(self) -> tuple[str, ...]:
        """The existing objects that the refused requests were about."""
        return self.subjects.existing if self.subjects else ()

    def with_subjects(self, **objects: Iterable[str]) -> AuditEntry:
        """Return this entry with the given fields of `subjects`, each without repetitions."""
        distinct = {field: tuple(dict.fromkeys(names)) for field, names in objects.items()}
        subjects = msgspec.structs.replace(self.subjects or NO_SUBJECTS, **distinct)
        return msgspec.structs.replace(self, subjects=subjects)


class AuditRecord(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The audit entries of one engine transaction, stored as one element of an audit chain.

    Each audit record contains a digest of the previous record's encoding. The encoding omits
    default values, so that adding a field does not change the digests of older records.
    """

    manager_id: ManagerId
    boot: str
    lane: int
    sequence: int
    """The record's position in its chain, counted from 1 without gaps."""
    previous: bytes
    """The SHA-256 of the previous audit record, or 32 zero bytes at the start of a chain."""
    entries: tuple[AuditEntry, ...]
    writes: tuple[tuple[bytes, int], ...] = ()
    """Like `AuditEntry.writes`, but for the changed records that no audit entry lists."""

    @property
    def stream(self) -> str:
        """The name of the chain that this audit record belongs to."""
        return audit_stream(self.manager_id, self.boot, self.lane)


class AuditStreamRecord(Record, frozen=True, kw_only=True):
    """Records that an audit chain (a *stream*) exists, so that readers can list all chains.

    It is written in the same transaction as the chain's first audit record. The function
    `audit_stream` computes its id.
    """

    kind = Kind.AUDIT_STREAM
    manager_id: ManagerId
    boot: str
    lane: int
    started_at: float


class TrimmedHead(msgspec.Struct, frozen=True):
    """Identifies the last audit record that trimming removed from one audit chain.

    The chain continues after that record. A checkpoint has one `TrimmedHead` for each chain.
    """

    stream: str
    manager_id: ManagerId
    boot: str
    lane: int
    sequence: int
    digest: bytes
    """The SHA-256 of the last audit record that was trimmed from the chain."""
    since: int
    """The number of the first checkpoint that listed this audit chain.

    It shows which of a manager's chains are newer, and so whether the manager has restarted.
    """
    finished: bool = False
    """Whether the audit chain will never grow again, so its `AuditStreamRecord` can be deleted."""


class AuditCheckpointRecord(Record, frozen=True, kw_only=True):
    """The point up to which the audit chains have been exported and deleted (trimmed).

    The store has at most one checkpoint, with the id `CHECKPOINT_ID`. The checkpoint refers to a
    *summary*, a list of all records that existed at `revision`. Integrity checks use the summary in
    place of the deleted audit records.
    """

    kind = Kind.AUDIT_CHECKPOINT
    number: int
    """How many times the audit log has been trimmed, including the trim of this checkpoint."""
    revision: int
    """Engine revision up to which audit records are exported and trimmed."""
    at: float
    heads: tuple[TrimmedHead, ...]
    summary: str
    """The id of the summary: the list of all records that existed at this checkpoint.

    The list is stored in `AuditSummaryRecord`s, whose `summary` field has the same value.
    """
    pieces: int
    exported_by: ManagerId
    """The manager whose data directory contains the file with the exported audit records."""
    export: str
    """The name of the file to which the trimmed audit records were exported."""


class AuditSummaryRecord(Record, frozen=True, kw_only=True):
    """One piece of the list of all records that existed at an audit checkpoint.

    The id comes from `summary_id()`.
    """

    kind = Kind.AUDIT_SUMMARY
    summary: str
    present: tuple[tuple[bytes, int], ...]
    """The engine key and generation of records that existed at the checkpoint."""


def summary_id(summary: str, piece: int) -> str:
    """Return the record id of an `AuditSummaryRecord`. `piece` counts from 0."""
    return f"{summary}.{piece}"


def audit_stream(manager_id: ManagerId, boot: str, lane: int) -> str:
    """Return the name of an audit chain.

    `boot` identifies one run of the manager's process. That process sends transactions through
    several senders, each with its own chain; `lane` is the sender's number.
    """
    return f"audit/{manager_id}/{boot}/{lane}"
