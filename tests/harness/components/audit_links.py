"""Checks the links of one audit chain by themselves, without a store."""

from collections.abc import Iterable

from strongroom.cluster.store.audit_chain import ChainHead
from strongroom.cluster.store.records.audit import AuditRecord


def verify_chain(records: Iterable[AuditRecord], checkpoint: ChainHead | None = None) -> None:
    """Raise AuditChainBroken unless the links follow each other, from link 1 or `checkpoint` on."""
    head = checkpoint
    for record in records:
        if head is None:
            head = ChainHead(record.manager_id, record.boot, record.lane)
        head = head.after(record)
