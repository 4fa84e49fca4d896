"""Creates a data directory for upgrade tests: `python -m tests.vectors.make_data_dir 0.1.0`.

Run it once for each release, and never regenerate the result. The clock is set back, so that the
certificates are not in the future on any machine. All data is invented, and the unlock key is
stored beside the directory.
"""

import asyncio
import json
import sys
import tempfile
import zipfile
from pathlib import Path
from typing import Any

from strongroom.cluster.control.policy import Principal, Role
from strongroom.cluster.control.requests import RequestContext
from strongroom.cluster.host.system import Entropy
from strongroom.cluster.manager.lifecycle import Lifecycle
from strongroom.cluster.manager.serving import UnlockedManager
from strongroom.cluster.pki.csr import make_csr, new_key
from strongroom.cluster.pki.join_token import JoinToken
from strongroom.cluster.protocol.api.admin import InitRequest
from strongroom.cluster.protocol.api.operators import OperatorDraft
from strongroom.cluster.protocol.api.service_specs import ReferenceDraft, ServiceDraft
from strongroom.cluster.protocol.api.tokens import TokenDraft
from strongroom.cluster.protocol.identity import Kind, SpiffeId
from strongroom.cluster.protocol.ids import (
    NodeId,
    SecretId,
    ServiceId,
    VersionNumber,
)
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.store.records.deliveries import ReceiptRecord, receipt_id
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
from tests.vectors.data_dirs import MADE_AT
from tests.vectors.stores import ShiftedClock, build_config, count_records, open_stopped_store

HERE = Path(__file__).parent
DOMAIN = TRUST_DOMAIN
VALUES = {"db": (b"first", b"second"), "token": (bytes(range(0, 256, 8)),)}
CONFIG = b"listen = 8080\n"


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
    life = Lifecycle(build_config(base), ShiftedClock(MADE_AT.timestamp()), Entropy())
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
        "records": counts,
    }
    (HERE / f"{name}.json").write_text(json.dumps(known, indent=2) + "\n")
    sys.stdout.write(f"{HERE / name}.bin\n")


if __name__ == "__main__":
    main()
