"""Records of the audit, and the stored responses that make a repeated request harmless.

An audit is worth little if an entry can be removed unnoticed. So the entries of each transaction
form an *audit record*, which contains the digest of the audit record before it. One such *chain*
for the cluster would make every write wait for the one before. So there is a chain for each
manager, each of its starts (`boot`), and each of its queues of writes (`lane`).

Chains cannot grow for ever. To *trim* them, a manager exports their older audit records to a file,
deletes those audit records, and stores a *checkpoint* that says where each chain continues. Source:
ADR 0011.
"""

import msgspec

from strongroom.cluster.protocol.ids import ManagerId
from strongroom.cluster.store.records.kinds import Kind, Record

CHECKPOINT_ID = "checkpoint"


class RequestRecord(Record, frozen=True, kw_only=True):
    """The response to an operator's write; id is the request id.

    A client whose response was lost repeats the request, and gets this instead of a second write.
    """

    kind = Kind.REQUEST
    caller: str
    digest: str
    """SHA-256 of method, path and body, keyed by the index key, because the body may hold a
    value."""
    status: int
    answer: bytes
    """The response body as JSON. It contains no secret value."""
    expires_at: float


class AuditEntry(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Who requested what, and whether it was allowed. Never contains a secret value."""

    at: float
    caller: str
    """SPIFFE id, `local-root`, or `anonymous@address`."""
    action: str
    resource: str
    allowed: bool
    detail: str = ""
    count: int = 1
    """Number of equal refusals that this entry represents."""
    request_id: str = ""
    """Id of the request. For a step of a rotation: the request that started it, or the rotation's
    own id if it started by schedule. Empty for refusals and other automatic actions of managers."""
    node: str = ""
    """For a delivery, the name of the node. Format 3."""
    delivered: tuple[str, ...] = ()
    """For a delivery, `secret/NAME` or `config/NAME` for each id in `detail`. Format 3.

    An earlier release would drop both fields, and so compute another digest of the audit record.
    """
    writes: tuple[tuple[bytes, int], ...] = ()
    """(blinded key, generation) of each written record; generation 0 means removed.

    The check at a manager's start compares the store with these.
    """


class AuditRecord(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The audit entries of one engine transaction, stored as one element of an audit chain.

    The next audit record contains the digest of its encoding. Default values are omitted, so that a
    field added later does not change the encoding of older audit records.
    """

    manager_id: ManagerId
    boot: str
    lane: int
    sequence: int
    """The record's position in its chain, counted from 1 without gaps."""
    previous: bytes
    """SHA-256 of the previous audit record; 32 zero bytes in the first."""
    entries: tuple[AuditEntry, ...]
    writes: tuple[tuple[bytes, int], ...] = ()
    """Like `AuditEntry.writes`, for records that were written without an entry."""

    @property
    def stream(self) -> str:
        """The name of the chain that this audit record belongs to."""
        return audit_stream(self.manager_id, self.boot, self.lane)


class AuditStreamRecord(Record, frozen=True, kw_only=True):
    """Registers an audit chain; id is `audit_stream()`.

    Created in the same transaction as the first audit record, so every chain is registered.
    """

    kind = Kind.AUDIT_STREAM
    manager_id: ManagerId
    boot: str
    lane: int
    started_at: float


class TrimmedHead(msgspec.Struct, frozen=True):
    """The end of a chain at a checkpoint: its audit records up to `sequence` are trimmed."""

    stream: str
    manager_id: ManagerId
    boot: str
    lane: int
    sequence: int
    digest: bytes
    """SHA-256 of audit record `sequence`."""
    since: int
    """The number of the first checkpoint that lists this chain; it orders a manager's starts."""
    finished: bool = False
    """Whether the chain has ended, so that its registration is deleted with its last record."""


class AuditCheckpointRecord(Record, frozen=True, kw_only=True):
    """Marks how far all audit chains are trimmed. There is only one, with id `CHECKPOINT_ID`.

    Its summary replaces the trimmed audit records: it lists all records that existed at `revision`.
    """

    kind = Kind.AUDIT_CHECKPOINT
    number: int
    """How often the audit has been trimmed, including this time."""
    revision: int
    """Engine revision up to which audit records are exported and trimmed."""
    at: float
    heads: tuple[TrimmedHead, ...]
    summary: str
    """Id of the summary, part of the ids of its pieces."""
    pieces: int
    exported_by: ManagerId
    """The manager whose data directory contains the export."""
    export: str
    """Name of the export file."""


class AuditSummaryRecord(Record, frozen=True, kw_only=True):
    """One piece of a checkpoint's summary; id is `summary_id()`."""

    kind = Kind.AUDIT_SUMMARY
    summary: str
    present: tuple[tuple[bytes, int], ...]
    """The engine key and generation of records that existed at the checkpoint."""


def summary_id(summary: str, piece: int) -> str:
    """Return the id of a piece; pieces count from 0."""
    return f"{summary}.{piece}"


def audit_stream(manager_id: ManagerId, boot: str, lane: int) -> str:
    """Return the name of a chain's append stream."""
    return f"audit/{manager_id}/{boot}/{lane}"
