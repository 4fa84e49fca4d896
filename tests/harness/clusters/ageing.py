"""Makes a cluster look months old by writing delivery and audit records directly to its store."""

import asyncio
import time
from collections.abc import Iterable
from typing import Final

import msgspec

from strongroom.cluster.config import Config
from strongroom.cluster.engine.interface import REQUEST_ID_SIZE, Committed, Put
from strongroom.cluster.host.system import Clock, Entropy
from strongroom.cluster.manager.storage.engine_start import start_engine, wait_for_keyring
from strongroom.cluster.protocol.addresses import Address
from strongroom.cluster.protocol.ids import (
    ManagerId,
    NodeId,
    SecretId,
    ServiceId,
    VersionNumber,
)
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.seal.envelope import seal_record
from strongroom.cluster.seal.unlock import UnlockKey, open_seal_file
from strongroom.cluster.store.audit_chain import AUDIT_KIND, ChainHead
from strongroom.cluster.store.records.audit import AuditEntry
from strongroom.cluster.store.records.codec import encode
from strongroom.cluster.store.records.deliveries import DeliveryRecord, ReceiptRecord, receipt_id
from strongroom.cluster.store.sealed_store import SealedStore
from strongroom.cluster.store.steps import Create, Replace, Write
from tests.harness.clusters.running import RunningCluster
from tests.harness.servers.etcd_cluster import require_etcd

RECEIPTS_PER_WRITE: Final = 100
CHAINS: Final = 20
"""The number of audit chains, as after ten starts of a manager. They are written concurrently."""


def build_dropped_receipt(
    secret: tuple[str, str], version: int, node: tuple[str, str], at: float
) -> ReceiptRecord:
    """Return a record of a delivery to a removed service; `secret` and `node` are (id, name)."""
    ids = SecretId(secret[0]), VersionNumber(version), NodeId(node[0]), ServiceId("g" * 26)
    return ReceiptRecord(
        id=receipt_id(*ids),
        secret_id=ids[0],
        version=ids[1],
        node_id=ids[2],
        service_id=ids[3],
        issued_at=at,
        issued_by=ManagerId("m" * 26),
        acked_at=at + 1,
        dropped_at=at + 30,
        orphaned_at=at + 60,
        secret_name=secret[1],
        node_name=node[1],
        service_name="gone",
    )


def age_cluster(
    cluster: RunningCluster,
    receipts: Iterable[ReceiptRecord],
    links: int,
    grouped: Iterable[DeliveryRecord] = (),
) -> None:
    """Add old delivery records and about `links` audit records to a single manager's store.

    The manager is stopped meanwhile. Each secret's version counter is raised, so that new versions
    do not reuse a number in `receipts`. `grouped` has more receipts, which are faster to store and
    get no audit records.
    """
    (manager,) = cluster.managers
    manager.stop()
    asyncio.run(_write_history(cluster, list(receipts), links, grouped))
    manager.start()
    manager.unlock(cluster.unlock_key)


async def _write_history(
    cluster: RunningCluster,
    receipts: list[ReceiptRecord],
    links: int,
    grouped: Iterable[DeliveryRecord],
) -> None:
    (manager,) = cluster.managers
    ports = manager.api_port, manager.join_port, manager.peer_port
    config = Config(
        manager.name, "127.0.0.1", manager.base / "data", manager.base / "run",
        *(Address("127.0.0.1", port) for port in ports),
        etcd=require_etcd() if cluster.engine == "etcd" else None,
    )  # fmt: skip
    key = UnlockKey.parse(SecretBytes(cluster.unlock_key.encode()))
    contents, _ = open_seal_file(config.seal_file, key)
    clock, entropy, manager_id = Clock(), Entropy(), ManagerId(contents.manager_id)
    started = await start_engine(config, cluster.engine, contents, clock, entropy)
    try:
        keyring, _ = await wait_for_keyring(started, contents, lambda _step: None)
        store = await SealedStore.open(
            started.engine, keyring, root_key=contents.root_key,
            manager_id=manager_id, boot=entropy.id(), clock=clock, entropy=entropy,
        )  # fmt: skip
        heads = [ChainHead(manager_id, entropy.id(), 0) for _ in range(CHAINS)]
        try:
            await store.commit(
                Write(tuple(Create(head.registration(time.time())) for head in heads))
            )
            await _add_receipts(store, [*receipts, *grouped])
        finally:
            await store.close()
        each = (links - len(receipts) // RECEIPTS_PER_WRITE) // CHAINS
        await asyncio.gather(*(_add_audit_records(store, head, receipts[:each]) for head in heads))
    finally:
        await started.stop()


async def _add_receipts(store: SealedStore, receipts: list[ReceiptRecord | DeliveryRecord]) -> None:
    for start in range(0, len(receipts), RECEIPTS_PER_WRITE):
        await store.commit(Write(tuple(map(Create, receipts[start : start + RECEIPTS_PER_WRITE]))))
    for stored in store.view.secrets.values():
        own = store.view.receipts_of_secret(SecretId(stored.record.id))
        number = max([stored.record.next_number, *(receipt.record.version + 1 for receipt in own)])
        after = msgspec.structs.replace(stored.record, next_number=number)
        await store.commit(Write((Replace(stored, after),)))


async def _add_audit_records(
    store: SealedStore, head: ChainHead, receipts: list[ReceiptRecord]
) -> None:
    """Append an audit record of a delivery for each receipt.

    Each record needs its own transaction, because its revision is its position in the audit log.
    """
    entropy = Entropy()
    for receipt in receipts:
        entry = AuditEntry(
            at=receipt.issued_at,
            caller=f"node/{receipt.node_id}",
            action="secret.issue",
            resource=f"service/{receipt.service_name}",
            allowed=True,
            detail=f"{receipt.secret_id}/{receipt.version}",
            node=receipt.node_name,
            delivered=(f"secret/{receipt.secret_name}",),
        )
        link = head.build_next_record((entry,), ())
        key = store.keyring.stream_key(head.stream, link.sequence)
        sealed = seal_record(
            store.keyring, kind=AUDIT_KIND, engine_key=key, generation=link.sequence,
            plaintext=encode(link), entropy=entropy,
        )  # fmt: skip
        request_id = entropy.token(REQUEST_ID_SIZE)
        outcome = await store.engine.transact(request_id, (), [Put(key, sealed)])
        assert isinstance(outcome, Committed)
        head = head.after(link)
