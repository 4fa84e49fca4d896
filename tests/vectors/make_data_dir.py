"""Creates a data directory for upgrade tests: `python -m tests.vectors.make_data_dir 0.1.0`.

Run it once for each release, and never regenerate the result. The clock is set back, so that the
certificates are not in the future on any machine. All data is invented, and the unlock key is
stored beside the directory.
"""

import asyncio
import contextlib
import json
import sys
import tempfile
import zipfile
from collections.abc import AsyncIterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from strongroom.cluster.config import Config
from strongroom.cluster.control.policy import Principal, Role
from strongroom.cluster.control.requests import RequestContext
from strongroom.cluster.engine.sqlite import SqliteEngine
from strongroom.cluster.host.system import Clock, Entropy
from strongroom.cluster.manager.lifecycle import Lifecycle
from strongroom.cluster.manager.serving import UnlockedManager
from strongroom.cluster.manager.storage.engine_start import SQLITE_FILE
from strongroom.cluster.pki.csr import make_csr, new_key
from strongroom.cluster.pki.join_token import JoinToken
from strongroom.cluster.protocol.addresses import Address
from strongroom.cluster.protocol.api.admin import InitRequest
from strongroom.cluster.protocol.api.operators import OperatorDraft
from strongroom.cluster.protocol.api.service_specs import ReferenceDraft, ServiceDraft
from strongroom.cluster.protocol.api.tokens import TokenDraft
from strongroom.cluster.protocol.identity import Kind, SpiffeId
from strongroom.cluster.protocol.ids import (
    ManagerId,
    NodeId,
    SecretId,
    ServiceId,
    VersionNumber,
)
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.seal.keyring import Keyring
from strongroom.cluster.seal.unlock import UnlockKey, open_seal_file
from strongroom.cluster.store.key_epochs import load_wrapped_keyring
from strongroom.cluster.store.records.deliveries import ReceiptRecord, receipt_id
from strongroom.cluster.store.records.kinds import Kind as RecordKind
from strongroom.cluster.store.records.kinds import Record
from strongroom.cluster.store.records.members import NodeState, NodeStatusRecord
from strongroom.cluster.store.records.secrets import RotationRecord, RotationStep
from strongroom.cluster.store.records.services import (
    TaskRecord,
    TaskState,
    TaskStatusRecord,
    task_id,
)
from strongroom.cluster.store.sealed_store import SealedStore
from strongroom.cluster.store.steps import Create, Write
from tests.harness.clusters.running import TRUST_DOMAIN
from tests.harness.network.ports import find_free_ports

HERE = Path(__file__).parent
DOMAIN = TRUST_DOMAIN
MADE_AT = datetime(2025, 1, 1, tzinfo=UTC)
VALUES = {"db": (b"first", b"second"), "token": (bytes(range(0, 256, 8)),)}
CONFIG = b"listen = 8080\n"


class PastClock(Clock):
    """The system clock, with its wall time set back to a fixed date in the past."""

    def __init__(self) -> None:
        self._behind_s = super().now_s() - MADE_AT.timestamp()

    def now_s(self) -> float:
        """Return the current time of a clock that started at `MADE_AT`."""
        return super().now_s() - self._behind_s


class StoreFiller:
    """Fills a store with sample data through a manager's operations.

    No agent runs, so the records that an agent would cause are written directly.
    """

    def __init__(self, manager: UnlockedManager) -> None:
        self.cases = manager.cases
        self.store: SealedStore = manager.store
        self.entropy = Entropy()
        self.now_s = MADE_AT.timestamp()

    def context(self) -> RequestContext:
        """Return a new request context whose caller is the cluster's initial admin."""
        identity = SpiffeId(DOMAIN, Kind.OPERATOR, "ada")
        ada = Principal(identity, str(identity), Role.ADMIN, address="192.0.2.1")
        return RequestContext(ada, self.entropy.id(), "digest")

    async def fill(self) -> None:
        """Write at least one record of each type that a recently created cluster has."""
        cases = self.cases
        for name, values in VALUES.items():
            await cases.secrets.create(self.context(), name, {"team": "x"}, SecretBytes(values[0]))
        await cases.configs.create(self.context(), "app.toml", {}, SecretBytes(CONFIG))
        references = (ReferenceDraft(source="db"), ReferenceDraft(source="app.toml", config=True))
        draft = ServiceDraft(name="web", references=references)
        await cases.services.create(self.context(), draft)
        await cases.operators.add(self.context(), OperatorDraft(name="eve", role="auditor"))
        token = await cases.tokens.create(
            self.context(), TokenDraft(role="worker", ttl_s=3600, uses=2)
        )
        text = str(token.body["token"])
        csr = make_csr(new_key())
        joined = await cases.enrolment.join_node(JoinToken.parse(text), csr, "n1", "127.0.0.1")
        await self._write_delivery_records(NodeId(str(joined["node_id"])))
        await cases.secrets.rotate(self.context(), "db", SecretBytes(VALUES["db"][1]))
        await cases.keys.rotate(self.context())

    async def _write_delivery_records(self, node_id: NodeId) -> None:
        """Write the records that a delivery to the node's agent would have created."""
        (secret,) = (s.record for s in self.store.view.secrets.values() if s.record.name == "db")
        secret_id = SecretId(secret.id)
        (service,) = (s.record for s in self.store.view.services.values())
        service_id, version, at = ServiceId(service.id), VersionNumber(1), self.now_s
        task = task_id(service_id, node_id)
        records: tuple[Record, ...] = (
            NodeStatusRecord(
                id=node_id, state=NodeState.DOWN, manager_id=self.cases.manager_id,
                session_id="session", since=at,
            ),
            TaskRecord(
                id=task, service_id=service_id, node_id=node_id, state=TaskState.RUNNING,
                created_at=at,
            ),
            TaskStatusRecord(id=task, spec_number=1, at=at),
            ReceiptRecord(
                id=receipt_id(secret_id, version, node_id, service_id), secret_id=secret_id,
                version=version, node_id=node_id, service_id=service_id, issued_at=at,
                issued_by=self.cases.manager_id, acked_at=at, secret_name="db", node_name="n1",
                service_name="web",
            ),
            RotationRecord(
                id=self.entropy.id(), secret_id=secret_id, name="db",
                generator="alphanumeric", previous=version, step=RotationStep.FAILED,
                error="made up",
                started_at=at, started_by="ada", finished_at=at,
            ),
        )  # fmt: skip
        await self.store.commit(Write(tuple(map(Create, records))))


async def create_data_dir(base: Path) -> str:
    """Fill the data directory of a manager under `base`, and return its unlock key."""
    life = Lifecycle(build_config(base), PastClock(), Entropy())
    try:
        key = life.new_unlock_key()
        await life.init(
            InitRequest(
                unlock_key=key,
                engine="sqlite",
                trust_domain=DOMAIN,
                operator="ada",
                csr=make_csr(new_key()),
            )
        )
        await StoreFiller(life.serving()).fill()
    finally:
        await life.stop()
    return key


def build_config(base: Path) -> Config:
    """Return the configuration of a manager with its directories under `base`."""
    api, join, peer = (Address("127.0.0.1", port) for port in find_free_ports(3))
    for place in (base / "data", base / "run"):
        place.mkdir(mode=0o700, exist_ok=True)
    return Config("m1", "127.0.0.1", base / "data", base / "run", api, join, peer)


@contextlib.asynccontextmanager
async def open_stopped_store(base: Path, key: str) -> AsyncIterator[SealedStore]:
    """Open the store of a stopped manager, so that no background task changes it."""
    config, entropy = build_config(base), Entropy()
    unlock_key = UnlockKey.parse(SecretBytes(key.encode()))
    contents, _ = open_seal_file(config.seal_file, unlock_key)
    engine = await SqliteEngine.open(config.engine_dir / SQLITE_FILE, Clock())
    try:
        wrapped = await load_wrapped_keyring(engine)
        assert wrapped is not None
        store = await SealedStore.open(
            engine,
            Keyring.unwrap(contents.root_key, wrapped),
            root_key=contents.root_key,
            manager_id=ManagerId(contents.manager_id),
            boot=entropy.id(),
            clock=Clock(),
            entropy=entropy,
        )
        try:
            yield store
        finally:
            await store.close()
    finally:
        await engine.close()


def count_records(store: SealedStore) -> dict[str, int]:
    """Return the number of records of each kind, except secret values."""
    kinds = [kind for kind in RecordKind if kind is not RecordKind.SECRET_VALUE]
    return {kind.value: sum(1 for _ in store.view.table(kind).values()) for kind in kinds}


async def _create_and_count(base: Path) -> tuple[str, dict[str, int]]:
    key = await create_data_dir(base)
    async with open_stopped_store(base, key) as store:
        return key, count_records(store)


def main() -> None:
    """Save a sample manager data directory as a zip file, for testing later releases against it.

    A JSON file beside it has its unlock key and its expected contents.
    """
    (version,) = sys.argv[1:]
    name = f"data_dir_v{version.replace('.', '_')}"
    with tempfile.TemporaryDirectory(prefix="sr-") as directory:
        base = Path(directory)
        key, counts = asyncio.run(_create_and_count(base))
        with zipfile.ZipFile(HERE / f"{name}.bin", "w", zipfile.ZIP_LZMA) as packed:
            for path in sorted((base / "data").rglob("*")):
                if path.is_file() and path.stat().st_size:
                    packed.write(path, path.relative_to(base / "data"))
    known: dict[str, Any] = {
        "source": "made by the project; test-only keys; every later version starts on it",
        "version": version,
        "unlock_key": key,
        "trust_domain": DOMAIN,
        "values": {name: [value.hex() for value in values] for name, values in VALUES.items()},
        "config": CONFIG.decode(),
        "records": {kind: count for kind, count in counts.items() if count},
    }
    (HERE / f"{name}.json").write_text(json.dumps(known, indent=2) + "\n")
    sys.stdout.write(f"{HERE / name}.bin\n")


if __name__ == "__main__":
    main()
