"""Checks at a manager's startup that the stored records match the audit chains.

An attacker could replace a record with an older copy. A running manager notices that, because it
remembers what it has seen (`history`). A restarted manager has forgotten, but the audit chains
still list the newer write. The attack goes undetected if the chains are cut back to the same point
in time (see the threat model).

If old audit records were trimmed, the chains start at a checkpoint, whose *summary* lists the
records that existed at that time. The chains and the summary together cover every record, so a
record that is in neither was forged or replayed. Source: ADR 0011.
"""

import asyncio
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Final

import msgspec
import structlog

from strongroom.cluster.protocol.errors import AuditChainBroken, IntegrityError, Unavailable
from strongroom.cluster.protocol.ids import ManagerId
from strongroom.cluster.seal.keyring import Keyring
from strongroom.cluster.store.audit_chain import ChainHead, read_chain, trimmed_head, writes_of
from strongroom.cluster.store.records import audit
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.sealed_store import SealedStore
from strongroom.cluster.store.view import AUDIT, View

log = structlog.get_logger(__name__)

RETRY_S: Final = 1.0
YIELD_RECORDS: Final = 50
"""How many audit records are verified before yielding to the event loop."""


class KeyHistory(msgspec.Struct, frozen=True, gc=False):
    """What the audit log says about the record at one engine key.

    `highest` is the highest generation (write counter) that was logged for it. `removed` says
    whether a removal was ever logged.
    """

    highest: int = 0
    removed: bool = False


_share_history: Final = lru_cache(maxsize=1_024)(KeyHistory)
"""Creates `KeyHistory` objects, and reuses equal ones to save memory in a large store."""


@dataclass(slots=True)
class ChainSummary:
    """Collects the writes in the audit chains, and compares them with the stored records.

    `present` maps the engine key of each record that existed at `revision` to its kind and
    generation.
    """

    revision: int
    checkpoint: audit.AuditCheckpointRecord | None
    """The audit checkpoint from which the audit chains were read; None if there is none."""
    present: dict[bytes, tuple[Kind, int]]
    heads: dict[str, ChainHead] = field(default_factory=dict)
    """The end of each audit chain at `revision`, by chain id."""
    histories: dict[bytes, KeyHistory | None] = field(default_factory=dict)
    """The logged writes of each record, by engine key; None until one of them has been read."""
    audit_record_count: int = 0
    wrong: list[tuple[str, str]] = field(default_factory=list)
    """The mismatches between the store and the audit log, as `(record kind, description)`."""
    _wrong_keys: dict[int, bytes] = field(default_factory=dict)
    """Maps an index in `wrong` to the engine key of the affected record, if there is one."""

    def take(self, writes: Iterable[tuple[bytes, int]]) -> None:
        """Update `histories` with writes that were read from the audit log.

        Each write is a pair of a record's engine key and its new generation. Generation 0 means
        that the record was removed.
        """
        if not self.histories:
            # The keys of present records are in memory already; those from audit records would be
            # copies.
            self.histories = dict.fromkeys(self.present)
        for key, generation in writes:
            before = self.histories.get(key) or _share_history()
            self.histories[key] = _share_history(
                max(before.highest, generation), before.removed or generation == 0
            )

    def add_audit_record(
        self, keyring: Keyring, stream: str, audit_record: audit.AuditRecord
    ) -> None:
        """Add the writes that a verified audit record lists to `histories`."""
        self.take(writes_of(audit_record))
        if audit_record.sequence == 1:
            # The registration is written with the first audit record, which does not list it.
            self.take(((keyring.engine_key(Kind.AUDIT_STREAM.value, stream), 1),))
        self.audit_record_count += 1

    def compare(self, kind_of: Callable[[bytes], Kind | None]) -> None:
        """Compare the stored records with the audit log, and add each mismatch to `wrong`.

        `kind_of` returns the kind of record that an engine key belongs to.
        """
        whole = self.checkpoint is not None
        for key, present in self.present.items():
            what = contradiction(present[0], present, self.histories.get(key), whole=whole)
            if what is not None:
                self._wrong_keys[len(self.wrong)] = key
                self.wrong.append((present[0], what))
        for key, history in self.histories.items():
            kind = None if key in self.present else kind_of(key)
            if kind is None:
                continue
            what = contradiction(kind, None, history, whole=whole)
            if what is not None:
                self._wrong_keys[len(self.wrong)] = key
                self.wrong.append((kind, what))

    def report_faults(self, view: View) -> None:
        """Mark each record that contradicts the audit log as damaged in `view`.

        If an audit chain is also broken, the record's whole table is marked. The unreadable part of
        the chain could hide further tampering, such as an undone revocation.
        """
        is_broken = any(kind == AUDIT for kind, _ in self.wrong)
        for index, (kind, what) in enumerate(self.wrong):
            view.report_fault(kind, what, None if is_broken else self._wrong_keys.get(index))


async def check_against_chains(store: SealedStore) -> int:
    """Compare the view with the audit chains, and report each mismatch as an integrity fault.

    Returns the number of audit records read.

    The check works on one fixed revision, so concurrent writes are harmless. It starts again if a
    concurrent trim may have caused a mismatch. It also retries while the engine is unavailable.
    """
    while True:
        try:
            chains = await summarize_chains(store)
            if chains.wrong:
                # Audit records are deleted only after their checkpoint is committed, so after a
                # barrier the view shows that checkpoint.
                await store.barrier()
                if checkpoint_of(store) != chains.checkpoint:
                    continue
        except Unavailable as error:
            log.info("store.check_again", code=error.code)
            await asyncio.sleep(RETRY_S)
            continue
        except IntegrityError as error:
            # The check needs a kind with invalid records. That fault is reported already, and the
            # manager keeps running so that operators can see it.
            store.view.suspensions.note(error, "start-check")
            return 0
        chains.report_faults(store.view)
        return chains.audit_record_count


async def check_values(store: SealedStore) -> None:
    """Try to decrypt every secret value, and report each failure as an integrity fault.

    The plaintexts are discarded at once. Without this check, damage would be found only when a node
    needs the value, perhaps after the last good backup was deleted.
    """
    rows = store.view.secret_values.rows
    for key in tuple(rows):
        if (row := rows.get(key)) is not None:
            with suppress(IntegrityError):  # `open_row` has reported it
                store.open_row(key, row)
        await asyncio.sleep(0)


async def summarize_chains(
    store: SealedStore, on_audit_record: Callable[[audit.AuditRecord], None] | None = None
) -> ChainSummary:
    """Verify the audit chains up to the view's revision, and compare them with the view.

    `on_audit_record` is called with each verified audit record. Raises Unavailable if the engine
    cannot be read.
    """
    checkpoint = checkpoint_of(store)
    chains = ChainSummary(store.view.revision, checkpoint, store.generations())
    streams = [stored.record for stored in store.view.audit_streams.values()]
    trimmed = {} if checkpoint is None else {head.stream: head for head in checkpoint.heads}
    if checkpoint is not None:
        _add_checkpoint_summary(store, checkpoint, chains)
    for stream in streams:
        head = trimmed_head(trimmed[stream.id]) if stream.id in trimmed else _start(stream)
        try:
            await _read(store, head, chains, on_audit_record)
        except AuditChainBroken as error:
            chains.wrong.append((AUDIT, error.message))
    chains.compare(store.kind_of)
    return chains


def checkpoint_of(store: SealedStore) -> audit.AuditCheckpointRecord | None:
    """Return the store's audit checkpoint, or None if the audit log was never trimmed."""
    stored = store.view.audit_checkpoints.get(audit.CHECKPOINT_ID)
    return None if stored is None else stored.record


def contradiction(
    kind: Kind, present: tuple[Kind, int] | None, history: KeyHistory | None, *, whole: bool
) -> str | None:
    """Describe how a record contradicts the audit log, or return None if the two agree.

    `present` is the stored record's kind and generation, or None if the record is absent. `history`
    is what the audit log says about the record.

    If `whole` is true, a record that the log never mentions is a contradiction too. Pass true only
    if there is a checkpoint. Until then, the log lacks the records that `init` created.
    """
    if history is None:
        return "a record exists that the audit chain does not contain" if whole else None
    if present is None:
        return None if history.removed else "a record that the audit chain contains is missing"
    if history.removed and not kind.reuses_ids:
        return "a record exists that was removed according to the audit chain"
    if present[1] < history.highest and not history.removed:
        # After a removal a new record may have a lower generation (see `history`).
        return "a record is older than in the audit chain"
    if present[1] > history.highest:
        return "a record is newer than in the audit chain"
    return None


def _start(record: audit.AuditStreamRecord) -> ChainHead:
    return ChainHead(ManagerId(record.manager_id), record.boot, record.lane)


def _add_checkpoint_summary(
    store: SealedStore, checkpoint: audit.AuditCheckpointRecord, chains: ChainSummary
) -> None:
    for number in range(checkpoint.pieces):
        piece = store.view.audit_summaries.get(audit.summary_id(checkpoint.summary, number))
        if piece is None:
            chains.wrong.append((AUDIT, "a piece of the checkpoint's summary is missing"))
            continue
        chains.take(piece.record.present)


async def _read(
    store: SealedStore,
    head: ChainHead,
    chains: ChainSummary,
    on_audit_record: Callable[[audit.AuditRecord], None] | None,
) -> None:
    """Read and verify one audit chain, starting after the position `head`.

    Each verified audit record is added to `chains`, and passed to `on_audit_record` if that is
    given.
    """
    audit_records = read_chain(
        store.engine, store.keyring, head.stream, up_to=chains.revision, behind=head.sequence
    )
    async for audit_record in audit_records:
        head = head.after(audit_record)
        chains.add_audit_record(store.keyring, head.stream, audit_record)
        if on_audit_record is not None:
            on_audit_record(audit_record)
        if chains.audit_record_count % YIELD_RECORDS == 0:
            await asyncio.sleep(0)
    if head.sequence == 0:
        raise AuditChainBroken(f"{head.stream} is registered but has no links")
    chains.heads[head.stream] = head
