"""Reads a running manager's store directly from etcd, and prints a summary as JSON.

It runs as a separate process, with the unlock key on standard input:
`python -m tests.search.faults.store_reader SOCKET SEAL_FILE REVISION`

Revision 0 means the current revision. The program never writes to the store.
"""

import asyncio
import hashlib
import json
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

from strongroom.cluster.engine.etcd import EtcdEngine
from strongroom.cluster.engine.interface import Engine
from strongroom.cluster.host.system import Clock, Entropy
from strongroom.cluster.logs import configure_logs
from strongroom.cluster.protocol.errors import ClusterError, IntegrityError
from strongroom.cluster.protocol.ids import ManagerId, NodeId, SecretId, ServiceId
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.seal.keyring import Keyring
from strongroom.cluster.seal.unlock import UnlockKey, open_seal_file
from strongroom.cluster.store.key_epochs import load_wrapped_keyring
from strongroom.cluster.store.records.deliveries import DeliveryRecord
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.records.secrets import SecretRecord, VersionState
from strongroom.cluster.store.sealed_store import SealedStore
from strongroom.cluster.store.start_check import check_against_chains
from tests.search.faults.entitlements import KINDS, Records
from tests.search.faults.plain_records import to_plain

TIMEOUT_S: Final = 180.0


async def read_store(socket: Path, seal_file: Path, unlock_key: str, at: int) -> dict[str, Any]:
    """Decrypt a manager's store, and return a summary that includes any inconsistencies.

    `socket` belongs to the manager's etcd. The summary also has a digest of every etcd value at
    revision `at`. If `at` is 0, the current revision is used.
    """
    key = UnlockKey.parse(SecretBytes(unlock_key.encode()))
    contents, _ = open_seal_file(seal_file, key)
    clock, entropy = Clock(), Entropy()
    engine = await EtcdEngine.connect(socket, clock, entropy)
    try:
        wrapped = await load_wrapped_keyring(engine)
        assert wrapped is not None, "the store has no keyring"
        store = await SealedStore.open(
            engine,
            Keyring.unwrap(contents.root_key, wrapped),
            root_key=contents.root_key,
            manager_id=ManagerId(contents.manager_id),
            boot=entropy.id(),
            clock=clock,
            entropy=entropy,
        )
        try:
            audit_records = await check_against_chains(store)
            revision = at or await engine.barrier()
            replica = await _summarise_replica(engine, revision)
            return {
                **_summarise_records(store),
                "links": audit_records,
                "at": revision,
                "replica": replica,
            }
        finally:
            await store.close()
    finally:
        await engine.close()


def _summarise_records(store: SealedStore) -> dict[str, Any]:
    view = store.view
    secrets = {stored.record.id: stored.record for stored in view.secrets.values()}
    nodes = {stored.record.id: stored.record.name for stored in view.nodes.values()}
    services = {stored.record.id: stored.record for stored in view.services.values()}
    keys = _find_receipt_keys(store)
    return {
        "revision": view.revision,
        "first_version": store.cluster.first_version,
        "faults": [
            *(f"{fault.kind}: {fault.what}" for fault in view.faults),
            *(fault for secret in secrets.values() for fault in _check_versions(store, secret)),
        ],
        "secrets": {secret.name: secret.primary.number for secret in secrets.values()},
        "secret_names": {secret.id: secret.name for secret in secrets.values()},
        "nodes": nodes,
        "managers": {stored.record.id: stored.record.name for stored in view.managers.values()},
        "services": {service.name: service.id for service in services.values()},
        "files": [
            [services[ServiceId(service)].name, nodes[NodeId(node)], target, *file]
            for (service, node), files in _build_plain_records(store).all_files().items()
            for target, file in files.items()
        ],
        "evicted": [stored.record.id for stored in view.nodes.values() if stored.record.revoked_at],
        "unmarked": [
            [secret.id, version.number]
            for secret in secrets.values()
            for version in secret.versions
            if version.state is not VersionState.RETIRED and version.exposed_at is None
        ],
        "open_rollouts": [
            [stored.record.id, stored.record.name, stored.record.state.value]
            for stored in view.rollouts.values()
            if stored.record.finished_at is None
        ],
        "open_rotations": [
            stored.record.name
            for stored in view.rotations.values()
            if stored.record.finished_at is None
        ],
        "receipts": [
            [
                receipt.secret_id,
                receipt.version,
                receipt.node_id,
                receipt.service_id,
                keys[receipt.id],
                receipt.acked_at is not None,
                receipt.dropped_at is not None,
                receipt.error != "",
            ]
            for receipt in (stored.record for stored in view.receipts.values())
        ],
        "counts": {kind.value: len(view.table(kind)) for kind in _COUNTED},
    }


def _find_receipt_keys(store: SealedStore) -> dict[str, list[str]]:
    """Find out where each delivery receipt is stored; return a list of etcd keys for each receipt
    id.

    A receipt can have a record of its own, or be part of a `DeliveryRecord`.
    """
    found: dict[str, list[str]] = {}
    for stored in (*store.view.receipt_records.values(), *store.view.deliveries.values()):
        record = stored.record
        key = store.keyring.engine_key(record.kind.value, record.id).hex()
        ids = [record.id]
        if isinstance(record, DeliveryRecord):
            ids = [record.receipt(place).id for place in range(len(record.states))]
        for receipt_id in ids:
            found.setdefault(receipt_id, []).append(key)
    return found


def _build_plain_records(store: SealedStore) -> Records:
    """Return the records that determine the nodes' files, as plain dictionaries."""
    records = Records()
    for kind in KINDS:
        for stored in store.view.table(Kind(kind)).values():
            records.apply_change(kind, stored.record.id, to_plain(stored.record))
    return records


def _check_versions(store: SealedStore, secret: SecretRecord) -> Iterator[str]:
    """Yield a fault for each inconsistency among a secret's versions and their stored values."""
    states = [version.state for version in secret.versions]
    if states.count(VersionState.PRIMARY) != 1:
        yield f"{secret.name} has {states.count(VersionState.PRIMARY)} primary versions"
    for version in secret.versions:
        what = f"version {version.number} of {secret.name}"
        value = store.view.secret_values.version(SecretId(secret.id), version.number)
        if (value is None) is not version.destroyed:
            yield f"{what} is {'' if version.destroyed else 'not '}destroyed, its value is not so"
        if version.destroyed and version.state is not VersionState.RETIRED:
            yield f"{what} is destroyed and {version.state.value}"
        if version.number >= secret.next_number:
            yield f"{what} has a number that is to be given yet"


_COUNTED: Final = (
    Kind.TASK,
    Kind.TASK_STATUS,
    Kind.RECEIPT,
    Kind.DELIVERY,
    Kind.ROLLOUT,
    Kind.REQUEST,
)


async def _summarise_replica(engine: Engine, revision: int) -> dict[str, str]:
    """Summarise one etcd member's copy of the data at `revision`, for comparison with others.

    Each key, in hex, maps to the string "create_revision/mod_revision/digest of the value".
    """
    found: dict[str, str] = {}
    after: bytes | None = None
    await engine.barrier()  # afterwards this member has reached the revision
    while True:
        page = await engine.list_page(b"", after=after, at_revision=revision, linearizable=False)
        for entry in page.entries:
            digest = hashlib.sha256(entry.value).hexdigest()[:16]
            found[entry.key.hex()] = f"{entry.create_revision}/{entry.mod_revision}/{digest}"
        if not page.more:
            return found
        after = page.entries[-1].key


async def _read_with_retries(
    socket: Path, seal_file: Path, unlock_key: str, at: int
) -> dict[str, Any]:
    async with asyncio.timeout(TIMEOUT_S):
        while True:
            try:
                return await read_store(socket, seal_file, unlock_key, at)
            except IntegrityError:
                raise  # a retry cannot help, and the reader exists to find such damage
            except ClusterError as error:
                sys.stderr.write(f"{error.code}: {error.message}\n")
                await asyncio.sleep(1)


if __name__ == "__main__":
    configure_logs("text")  # to standard error: standard output is the result
    program, socket, seal_file, at = sys.argv
    report = asyncio.run(
        _read_with_retries(Path(socket), Path(seal_file), sys.stdin.read().strip(), int(at))
    )
    sys.stdout.write(json.dumps(report))
