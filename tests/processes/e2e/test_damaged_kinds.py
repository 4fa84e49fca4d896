"""Corrupt a record of each kind: the manager must report it, and serve requests that do not need
it.

The manager runs in this process, so that the test can drive each of its tasks. Its store is a copy
of one that real commands and agents have filled.
"""

import asyncio
import json
import re
import shutil
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest

from strongroom.cluster.config import Config
from strongroom.cluster.control.callers import LOCAL_ROOT
from strongroom.cluster.control.requests import RequestContext
from strongroom.cluster.engine.interface import REQUEST_ID_SIZE, Committed, Put
from strongroom.cluster.host.system import Entropy
from strongroom.cluster.manager.lifecycle import Lifecycle, State
from strongroom.cluster.protocol.addresses import Address
from strongroom.cluster.protocol.api.admin import UnlockRequest
from strongroom.cluster.protocol.errors import IntegrityError, Unavailable
from strongroom.cluster.protocol.https_client import request
from strongroom.cluster.store.key_epochs import KEYRING_KEY
from strongroom.cluster.store.records.codec import encode
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.records.secrets import value_id
from strongroom.cluster.store.sealed_store import SealedStore
from tests.harness.clusters.command_line import CommandLine
from tests.harness.clusters.running import TRUST_DOMAIN, Credential, running_cluster
from tests.harness.fakes.clock import ManualClock
from tests.harness.fakes.driven_loop import TIMEOUT_S, DrivenLoop
from tests.harness.network.ports import find_free_ports

KINDS = [*(kind.value for kind in Kind), "audit", "keyring"]
PRESENT_CHAIN = "the audit chain that the manager still writes"
PAGE = Path(__file__).parents[3] / "docs" / "design" / "recovery.md"
TASKS = {
    "placement", "authorities", "rotation", "orphans", "audit", "root-key", "presence", "refusals",
    "root-key-shares", "member-removal", "writability", "archives", "backups", "damage",
}  # fmt: skip
"""The manager's periodic background tasks. The test waits until each of them has run."""
REQUESTS = {
    "status": ("GET", "/v1/status", b""),
    "metrics": ("GET", "/metrics", b""),
    "verify": ("GET", "/v1/audit/verification", b""),
    "secret ls": ("GET", "/v1/secrets", b""),
    "inspect": ("GET", "/v1/secrets/other", b""),
    "create": ("POST", "/v1/secrets?name=new-{phase}", b"new"),
    "rotate": ("POST", "/v1/secrets/other/versions", b"next"),
    "service ls": ("GET", "/v1/services", b""),
    "node ls": ("GET", "/v1/nodes", b""),
    "operator rm": ("DELETE", "/v1/operators/{phase}", b""),
}
EVERY_REQUEST = set(REQUESTS)
REFUSED = {
    "cluster": EVERY_REQUEST,
    "authority": EVERY_REQUEST,
    "operator": EVERY_REQUEST,
    "keyring": {"verify", "create", "rotate", "operator rm"},
    "node": {"node ls"},
    "node-status": {"node ls"},
    "secret": {"secret ls"},
    "service": {"secret ls", "inspect", "rotate", "service ls"},
    "task": {"rotate", "service ls", "node ls"},
    "rollout": {"secret ls", "inspect", "rotate"},
    "rollout-step": {"secret ls", "inspect", "rotate"},
    "rotation": {"secret ls", "inspect", "rotate"},
    "team": {"operator rm"},
    "audit-stream": {"verify"},
}
"""For each kind of damaged record, the admin's requests about other objects that then fail."""
WITHOUT_EVICTION = {"cluster", "keyring"}

pytestmark = pytest.mark.needs_sqlite(reason="timers fire early here, which ends leases on etcd")


@dataclass(frozen=True)
class PopulatedStore:
    """A stopped manager's data directory, with its unlock key and an admin's credential."""

    data_dir: Path
    unlock_key: str
    admin: Credential
    nodes: dict[str, str]
    """Maps each node's name to its id."""


@pytest.fixture(scope="module")
def filled() -> Iterator[PopulatedStore]:
    with running_cluster(agents=2) as cluster:
        (manager,), shell = cluster.managers, CommandLine(cluster.base / "shell")
        cluster.ok("POST", "/v1/secrets?name=db", b"first")
        cluster.create_secret("other", b"first")
        cluster.create_service("web", 23_001, "db", replicas=2)
        cluster.create_service("api", 23_002, "other", constraints=["node.name==n2"])
        for availability in ("drain", "active"):
            cluster.ok("PATCH", "/v1/nodes/n1", {"availability": availability})
        cluster.rotate("db", b"second")
        shell.ok("operator", "renew", "admin", "--admin-socket", str(manager.admin_socket))
        shell.ok("secret", "create", "made", "--generate", "--rotate-every", "24h")
        shell.ok("secret", "rotate", "made", "--generate")
        shell.ok("config", "create", "settings", "-", stdin=b"text")
        shell.ok("team", "create", "red", "--grant", "team=red:control")
        shell.ok("project", "create", "red", "-l", "team=red", "--max-secrets", "9")
        for phase in ("running", "restarted"):
            shell.ok("operator", "add", phase, "--role", "auditor", "--output", f"{phase}.token")
        nodes = {name: cluster.node(name)["id"] for name in ("n1", "n2")}
        assert manager.stop() == 0
        assert cluster.operator is not None
        yield PopulatedStore(manager.base / "data", cluster.unlock_key, cluster.operator, nodes)


class DamageTrial:
    """Runs an in-process manager on a copy of a sample store, whose records tests can corrupt."""

    def __init__(self, filled: PopulatedStore, directory: Path) -> None:
        self.filled = filled
        self.clock = ManualClock.from_real_time()
        self.entropy = Entropy()
        shutil.copytree(filled.data_dir, directory / "data")
        for name in ("run", "backups"):
            (directory / name).mkdir(mode=0o700)
        addresses = (Address("127.0.0.1", port) for port in find_free_ports(3))
        self.config = replace(
            Config("m1", "127.0.0.1", directory / "data", directory / "run", *addresses),
            backup_every=timedelta(minutes=10), backup_directory=directory / "backups",
            audit_keep_days=1,
        )  # fmt: skip

    @asynccontextmanager
    async def run_manager(self) -> AsyncIterator[Lifecycle]:
        life = Lifecycle(self.config, self.clock, self.entropy)
        try:
            yield life
        finally:
            await life.stop()

    async def unlock(self, life: Lifecycle) -> None:
        """Unlock the manager, and wait until it has verified its store and runs its background
        jobs.
        """
        async with asyncio.timeout(TIMEOUT_S):
            async for _ in life.unlock(UnlockRequest(unlock_key=self.filled.unlock_key)):
                pass
            while not life.failed.is_set():
                names = {task.get_name() for task in asyncio.all_tasks()}
                if "placement" in names and names.isdisjoint({"start-check", "value-check"}):
                    return
                await asyncio.sleep(0.01)

    async def damage(self, store: SealedStore, kind: str) -> None:
        """Flip one bit in a stored record of this kind, or forge such a record if there is none."""
        key = self._choose_key(store, kind)
        entries = (await store.engine.list_page(key, limit=1)).entries
        value = entries[0].value if entries else b"forged"
        put = Put(key, value[:-1] + bytes([value[-1] ^ 1]))
        outcome = await store.engine.transact(self.entropy.token(REQUEST_ID_SIZE), (), (put,))
        assert isinstance(outcome, Committed)
        await store.view.wait_for(outcome.revision, TIMEOUT_S)

    def _choose_key(self, store: SealedStore, kind: str) -> bytes:
        """Choose a record of this kind to corrupt, and return its storage key.

        Records about the test's node `n1`, secret `db`, service `web` or admin are preferred.
        """
        view, keyring = store.view, store.keyring
        db, web = view.secret_by_name("db").record, view.service_by_name("web").record
        if kind == "keyring":
            return KEYRING_KEY
        if kind in {"audit", PRESENT_CHAIN}:
            streams = sorted(
                view.audit_streams.values(), key=lambda stream: stream.record.started_at
            )
            return keyring.stream_key(streams[0 if kind == "audit" else -1].record.id, 1)
        if kind == Kind.SECRET_VALUE:
            return keyring.engine_key(kind, value_id(db.id, db.primary.number))
        records = [stored.record for stored in view.table(Kind(kind)).values()]
        for word in (self.filled.nodes["n1"], db.id, web.id, "admin"):
            for record in sorted(records, key=lambda record: word not in record.id):
                if word.encode() in encode(record):
                    return keyring.engine_key(kind, record.id)
        return keyring.engine_key(kind, records[0].id if records else "forged")

    async def run_every_task(self, life: Lifecycle) -> None:
        """Advance the clock until the manager's periodic background jobs are due, and let each one
        run.
        """
        loop = asyncio.get_running_loop()
        assert isinstance(loop, DrivenLoop)
        self.clock.advance(timedelta(minutes=11))
        driven: set[str] = set()
        async with asyncio.timeout(TIMEOUT_S):
            while not (driven >= TASKS or life.failed.is_set()):
                driven |= await loop.run_passes(3)
                await asyncio.sleep(0.002)
        assert not life.failed.is_set()

    async def find_refused_requests(self, phase: str) -> set[str]:
        """Send each API request in `REQUESTS` as the admin.

        Return the names of the requests that the manager refuses because its store is corrupt.
        """
        context, refused = self.filled.admin.context(), set()
        for name, (method, path, body) in REQUESTS.items():
            try:
                reply = await asyncio.to_thread(
                    request, [self.config.api_address], method, path.format(phase=phase), body=body,
                    context=context, trust_domain=TRUST_DOMAIN, timeout_s=TIMEOUT_S,
                )  # fmt: skip
            except Unavailable:
                return EVERY_REQUEST
            if reply.status >= 300:
                assert json.loads(reply.body)["code"] == IntegrityError.code, (name, reply.body)
                refused.add(name)
        return refused

    async def try_evict(self, life: Lifecycle, name: str) -> bool:
        """Try to remove the node `name` as the local root user; return whether that worked."""
        node_id = self.filled.nodes[name]
        context = RequestContext(LOCAL_ROOT, self.entropy.id(), "digest")
        try:
            await life.serving().cases.nodes.remove(context, node_id)
        except IntegrityError:
            return False
        return life.serving().store.view.nodes.get(node_id).record.revoked_at is not None


async def assert_damage_reported(life: Lifecycle, kind: str) -> None:
    """Assert that the manager's status and metrics both report a corrupt record in its store."""
    status: Any = await life.status()
    assert status["state"] == "serving"
    assert status["ready"] is False
    found = [finding["why"] for finding in status["cluster"]["findings"]]
    assert any(f"kind {kind} failed its integrity check" in why for why in found), found
    assert re.search(
        rb"^strongroom_integrity_faults [1-9]", await life.monitor.read(), re.MULTILINE
    )


async def try_damage(trial: DamageTrial, kind: str) -> None:
    async with trial.run_manager() as life:
        await trial.unlock(life)
        assert life.health() == (True, "")
        await trial.damage(life.serving().store, kind)
        await trial.run_every_task(life)
        await assert_damage_reported(life, kind)
        assert await trial.find_refused_requests("running") == REFUSED.get(kind, set())
        assert await trial.try_evict(life, "n2") is (kind not in WITHOUT_EVICTION)
    async with trial.run_manager() as life:
        if kind == "keyring":
            with pytest.raises(IntegrityError, match="kind keyring"):
                await trial.unlock(life)
            assert life.state == State.FAILED
            assert not life.failed.is_set()
            assert "kind keyring" in (await life.status())["reason"]
            return
        await trial.unlock(life)
        await trial.run_every_task(life)
        await assert_damage_reported(life, kind)
        assert await trial.find_refused_requests("restarted") == REFUSED.get(kind, set())
        assert await trial.try_evict(life, "n1") is (kind not in {*WITHOUT_EVICTION, "node"})


@pytest.mark.parametrize("kind", KINDS)
def test_recovery_page_documents_each_kind_of_damaged_record(kind: str) -> None:
    rows = PAGE.read_text().partition("## What a damaged record stops")[2].splitlines()
    assert any(f"`{kind}`" in row.split("|")[1] for row in rows if row.startswith("|"))


@pytest.mark.threat("T-02")
@pytest.mark.needs_root
@pytest.mark.parametrize("kind", KINDS)
def test_manager_survives_a_corrupt_record_both_while_running_and_at_startup(
    filled: PopulatedStore, tmp_path: Path, kind: str
) -> None:
    with asyncio.Runner(loop_factory=DrivenLoop) as runner:
        runner.run(try_damage(DamageTrial(filled, tmp_path), kind))


async def try_broken_present_chain(trial: DamageTrial) -> None:
    async with trial.run_manager() as life:
        await trial.unlock(life)
        await trial.damage(life.serving().store, PRESENT_CHAIN)
        assert await trial.find_refused_requests("running") == set()
    async with trial.run_manager() as life:
        await trial.unlock(life)
        await trial.run_every_task(life)
        await assert_damage_reported(life, "audit")
        assert await trial.find_refused_requests("restarted") == EVERY_REQUEST


@pytest.mark.needs_root
def test_manager_restarted_with_corrupt_audit_log_refuses_all_operators(
    filled: PopulatedStore, tmp_path: Path
) -> None:
    """A corrupt audit log could hide that an operator was removed, so no operator is trusted.

    The root user on the manager's machine can still read the manager's status.
    """
    with asyncio.Runner(loop_factory=DrivenLoop) as runner:
        runner.run(try_broken_present_chain(DamageTrial(filled, tmp_path)))
