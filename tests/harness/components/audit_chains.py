"""Checks the records of one audit chain by themselves, without a store."""

from collections.abc import Iterable

from strongroom.cluster.store.audit_chain import ChainHead
from strongroom.cluster.store.records.audit import AuditRecord


def verify_chain(records: Iterable[AuditRecord], checkpoint: ChainHead | None = None) -> None:
    """Raise AuditChainBroken unless the records form a chain, from its start or `checkpoint`."""
    head = checkpoint
    for record in records:
        if head is None:
            head = ChainHead(record.manager_id, record.boot, record.lane)
        head = head.after(record)
