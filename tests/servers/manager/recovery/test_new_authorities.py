"""After `backup restore --new-authorities`, stolen keys cannot decrypt or sign new data.

The stolen keys are those in the old manager's store and seal file, which the tests create.
"""

import json
import shutil
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, cast

import msgspec
import pytest

from strongroom.cluster.backup.keys import RecoveryKey
from strongroom.cluster.backup.reading import OpenBackup
from strongroom.cluster.config import Config
from strongroom.cluster.control.operations.exposed_values import exposed_value_record
from strongroom.cluster.control.policy import Role
from strongroom.cluster.control.requests import RequestContext
from strongroom.cluster.control.rules.delivery.receipts import must_rotate
from strongroom.cluster.control.rules.rotations.rotation import with_new_version
from strongroom.cluster.engine.interface import REQUEST_ID_SIZE, Delete
from strongroom.cluster.features.audit_reports import former_authorities
from strongroom.cluster.features.audit_reports.operations import (
    AuditArchives,
    AuditQuery,
    AuditStatements,
)
from strongroom.cluster.host.system import Clock, Entropy
from strongroom.cluster.manager.lifecycle import Lifecycle
from strongroom.cluster.manager.use_cases import UseCases
from strongroom.cluster.pki import audit_statement
from strongroom.cluster.pki.audit_statement import AuditStatement
from strongroom.cluster.protocol.addresses import Address
from strongroom.cluster.protocol.api.admin import RestoreRequest, UnlockRequest
from strongroom.cluster.protocol.api.secrets import Prune, VersionTerms
from strongroom.cluster.protocol.errors import (
    AuditChainBroken,
    Conflict,
    InvalidRequest,
    OpenFailed,
    PermissionDenied,
)
from strongroom.cluster.protocol.ids import FORMER_MANAGER, SecretId, VersionNumber
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.protocol.store_format import NEWEST_FORMAT
from strongroom.cluster.seal.envelope import open_record
from strongroom.cluster.seal.keyring import Keyring
from strongroom.cluster.seal.unlock import UnlockKey
from strongroom.cluster.store.audit_trim import AuditTrim
from strongroom.cluster.store.key_epochs import load_wrapped_keyring
from strongroom.cluster.store.migration import engine_source
from strongroom.cluster.store.records.audit import AuditEntry
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.records.secrets import (
    RotationRecord,
    RotationStep,
    SecretRecord,
    SecretValueRecord,
    value_id,
)
from strongroom.cluster.store.sealed_store import SealedStore
from strongroom.cluster.store.start_check import summarize_chains
from strongroom.cluster.store.steps import Create, Write
from tests.harness.fakes.clock import ManualClock
from tests.harness.network.ports import find_free_ports
from tests.servers.manager.initialised_cluster import (
    TRUST_DOMAIN,
    create_config,
    initialise_cluster,
)
from tests.servers.manager.lifecycles import run_manager
from tests.servers.manager.restoring import (
    CONTENT,
    VECTORS,
    build_request,
    read_values,
    restore,
)
from tests.unit.backup.lab import ADA, BackupLab, build_operator, verify_backup


@dataclass
class OldCluster:
    """A cluster whose keys the tests treat as stolen, and a backup made before the theft."""

    lab: BackupLab
    recovery_key: RecoveryKey
    checkpoint: bytes
    backup: Path

    @property
    def unlock_key(self) -> str:
        return self.lab.founded.unlock_key.text().reveal().decode()


def _sign(lab: BackupLab, statement: AuditStatement) -> bytes:
    contents = lab.founded.founding.contents
    key, chain = contents.tls_key.reveal(), contents.tls_certificate_chain
    return audit_statement.sign(statement, key, chain, b"")


def _build_statements(cases: UseCases, signer: BackupLab) -> AuditStatements:
    """Return an object that creates and verifies checkpoints (signed summaries) of the audit log of
    `cases`. It signs with the manager key of `signer`, the cluster that was backed up.
    """
    requests, old_id = cases.requests, signer.founded.cases.manager_id
    return AuditStatements(
        AuditQuery(cases.requests),
        requests.store,
        requests.clock,
        old_id,
        lambda statement: _sign(signer, statement),
    )


async def _trim(cases: UseCases, directory: Path) -> str:
    """Move the audit records from the store to an export file, and return the file's name."""
    store, clock = cases.requests.store, cases.requests.clock
    entry = AuditEntry(at=clock.now_s(), caller="test", action="trim", resource="", allowed=True)
    trim = AuditTrim(store, clock, Entropy(), directory, cases.manager_id)
    return (await trim.trim((), lambda _detail: entry)).export


def _get_secret(store: SealedStore, name: str) -> SecretRecord:
    return next(
        stored.record for stored in store.view.secrets.values() if stored.record.name == name
    )


@pytest.fixture
async def old(tmp_path: Path, clock: ManualClock, seed: int) -> AsyncIterator[OldCluster]:
    async with initialise_cluster(tmp_path, clock, seed) as cluster:
        lab, store = BackupLab(cluster, tmp_path), cluster.store
        await lab.add_secret("db", b"stolen")
        await _trim(cluster.cases, tmp_path / "audit")
        await lab.add_secret("api", b"also stolen")
        await _trim(cluster.cases, tmp_path / "audit")
        # Record the digest of a destroyed version that an evicted node had received.
        destroyed = msgspec.structs.replace(
            _get_secret(store, "db").primary,
            number=VersionNumber(9),
            exposed_at=1.0,
            exposed_by="n9",
        )
        digest = store.keyring.value_digest(SecretBytes(b"on n9"))
        record = exposed_value_record(_get_secret(store, "db"), destroyed, digest, inherited=False)
        await store.commit(Write((Create(record),)))
        recovery_key = await lab.add_recovery_key()
        checkpoint = await _build_statements(cluster.cases, lab).make(ADA)
        yield OldCluster(lab, recovery_key, checkpoint, await lab.create())


@pytest.fixture
def config(tmp_path: Path) -> Config:
    (tmp_path / "new").mkdir()
    api, join, peer = (Address("127.0.0.1", port) for port in find_free_ports(3))
    empty = create_config(tmp_path / "new")
    return Config("m2", "127.0.0.1", empty.data_dir, empty.run_dir, api, join, peer)


@dataclass
class NewCluster:
    """A cluster that was restored with `backup restore --new-authorities`, and so has new keys."""

    manager: Lifecycle
    unlock_key: str

    @property
    def store(self) -> SealedStore:
        return self.manager.serving().store

    @property
    def cases(self) -> UseCases:
        manager_id = next(
            stored.record.id
            for stored in self.store.view.managers.values()
            if stored.record.serials
        )
        return UseCases.build(
            self.store, TRUST_DOMAIN, manager_id, Clock(), Entropy(), admits_managers=False
        )


@asynccontextmanager
async def restore_cluster(
    config: Config, old_key: str, *files: bytes, new_authorities: bool = True
) -> AsyncIterator[NewCluster]:
    async with run_manager(config) as manager:
        for number, content in enumerate(files):
            await manager.receive_backup(0, content, number)
        unlock_key = manager.new_unlock_key()
        fields = vars(build_request(unlock_key=unlock_key))
        request = RestoreRequest(**fields, new_authorities=new_authorities, old_unlock_key=old_key)
        await restore(manager, request)
        yield NewCluster(manager, unlock_key)


async def _decrypt_records(store: SealedStore) -> bytes:
    """Return the concatenated plaintext of the store's records, including the audit log."""
    opened = [
        open_record(
            store.keyring, kind=entry.kind, engine_key=entry.key, sealed=entry.value
        ).plaintext
        async for entry in engine_source(store.engine, store.keyring)()
        if entry.kind != Kind.CLUSTER
    ]
    return b"".join(opened)


@pytest.mark.threat("T-133")
async def test_stolen_keys_cannot_decrypt_a_cluster_restored_with_new_cas(
    old: OldCluster, config: Config, tmp_path: Path
) -> None:
    stolen = old.lab.founded.store
    async with restore_cluster(config, old.unlock_key, old.backup.read_bytes()) as new:
        store = new.store
        assert read_values(new.manager) == {"db": b"stolen", "api": b"also stolen"}
        with pytest.raises(OpenFailed):
            Keyring.unwrap(stolen.root_key, await load_wrapped_keyring(store.engine) or b"")
        assert store.keyring.index_key != stolen.keyring.index_key
        assert all(
            key not in stolen.keyring.epochs.values() for key in store.keyring.epochs.values()
        )
        content = await _decrypt_records(store)
        assert len(store.view.authorities) == 3
        assert not any(
            stored.record.private_key.reveal() in content
            for stored in stolen.view.authorities.values()
        )
        assert old.recovery_key.proof_key.reveal() not in content
        assert store.cluster.waiting_unlock_keys == ()

        cluster = replace(old.lab.founded, cases=new.cases)
        later = await BackupLab(cluster, tmp_path).create("later.backup")
        for key in (old.lab.founded.unlock_key, old.recovery_key):
            with pytest.raises(PermissionDenied):
                OpenBackup.open(later, key)
        with pytest.raises(OpenFailed):
            OpenBackup.with_root_key((later,), stolen.root_key)
        verify_backup(later, UnlockKey.parse(SecretBytes(new.unlock_key.encode())))
    async with run_manager(config) as manager:
        with pytest.raises(PermissionDenied):
            _ = [step async for step in manager.unlock(UnlockRequest(unlock_key=old.unlock_key))]
        assert [step async for step in manager.unlock(UnlockRequest(unlock_key=new.unlock_key))]
        assert (await summarize_chains(manager.serving().store)).wrong == []


@pytest.mark.control("T-133", without="cluster/manager/recovery/new_authorities.py::RekeyedBackup")
async def test_restore_replaces_the_ca_keys_only_with_the_new_authorities_flag(
    old: OldCluster, config: Config
) -> None:
    stolen = [
        stored.record.private_key.reveal()
        for stored in old.lab.founded.store.view.authorities.values()
    ]

    async def count_retained(*, new_authorities: bool) -> int:
        shutil.rmtree(config.data_dir)
        config.data_dir.mkdir(mode=0o700)
        file = old.backup.read_bytes()
        async with restore_cluster(
            config, old.unlock_key, file, new_authorities=new_authorities
        ) as new:
            found = await _decrypt_records(new.store)
        return sum(key in found for key in stolen)

    assert await count_retained(new_authorities=True) == 0
    assert await count_retained(new_authorities=False) == 3


async def test_restore_with_new_cas_refuses_to_reuse_the_old_unlock_key(config: Config) -> None:
    async with run_manager(config) as manager:
        await manager.receive_backup(0, CONTENT)
        with pytest.raises(InvalidRequest, match="need a new unlock key"):
            await restore(
                manager, RestoreRequest(**vars(build_request()) | {"new_authorities": True})
            )
    assert not config.seal_file.exists()


async def test_secret_stays_flagged_as_compromised_until_it_gets_a_new_value(
    old: OldCluster, config: Config
) -> None:
    async with restore_cluster(config, old.unlock_key, old.backup.read_bytes()) as new:

        async def rotate(value: bytes) -> str:
            context = RequestContext(build_operator("root", Role.ADMIN), Entropy().id(), "digest")
            await new.cases.secrets.rotate(context, "db", SecretBytes(value))
            return _get_secret(new.store, "db").primary.exposed_by

        marked = "must be rotated: the cluster's old keys can decrypt it"
        assert [must_rotate(stored.record) for stored in new.store.view.secrets.values()] == [
            marked
        ] * 2
        assert await rotate(b"fresh") == ""
        for stolen, cause in ((b"also stolen\n", "old keys can decrypt"), (b"on n9", "node n9")):
            with pytest.raises(Conflict, match=cause):
                await rotate(stolen)
        assert await rotate(b"fresh again") == ""


async def test_restore_with_new_cas_still_refuses_a_leaked_value_that_was_destroyed(
    tmp_path: Path, clock: ManualClock, seed: int, config: Config
) -> None:
    async with initialise_cluster(tmp_path, clock, seed) as cluster:
        lab = BackupLab(cluster, tmp_path)
        await lab.add_secret("db", b"leaked")
        urgent = VersionTerms(overlap_s=0)
        await cluster.cases.secrets.rotate(lab.context(), "db", SecretBytes(b"fresh"), urgent)
        await cluster.cases.versions.prune(lab.context(), "db", Prune(keep=0))
        backup, key = await lab.create(), cluster.unlock_key.text().reveal().decode()
    async with restore_cluster(config, key, backup.read_bytes()) as new:
        context = RequestContext(build_operator("root", Role.ADMIN), Entropy().id(), "digest")
        with pytest.raises(Conflict, match="after-a-leak"):
            await new.cases.secrets.rotate(context, "db", SecretBytes(b"leaked"))


async def test_restore_with_new_cas_marks_the_value_of_an_unfinished_rotation_as_leaked(
    old: OldCluster, config: Config
) -> None:
    store = old.lab.founded.store
    secret_id, number = SecretId(_get_secret(store, "db").id), VersionNumber(2)
    rotation = RotationRecord(
        id="r1", secret_id=secret_id, name="db", generator="password", previous=VersionNumber(1),
        version=number, step=RotationStep.PREPARE, hook="db", started_at=1.0, started_by="ada",
    )  # fmt: skip
    value = SecretValueRecord(id=value_id(secret_id, number), value=SecretBytes(b"generated"))
    await store.commit(Write((Create(rotation), Create(value))))
    backup = await old.lab.create("rotating.backup")
    async with restore_cluster(config, old.unlock_key, backup.read_bytes()) as new:
        pushed = with_new_version(
            _get_secret(new.store, "db"), new.store.view.rotations["r1"].record, 2.0
        )
    assert [version.exposed_by for version in pushed.versions] == [FORMER_MANAGER] * 2


async def test_integrity_check_still_detects_a_deleted_record_after_a_restore_with_new_cas(
    old: OldCluster, config: Config
) -> None:
    """Records are stored under hashed names, which change when a restore replaces the cluster's
    keys. Older audit entries still use the old names. Unless they are matched to the new names, the
    deletion of an older record would go unnoticed.
    """
    async with restore_cluster(config, old.unlock_key, old.backup.read_bytes()) as new:
        record_id = value_id(SecretId(_get_secret(new.store, "db").id), VersionNumber(1))
        key = new.store.keyring.engine_key(Kind.SECRET_VALUE.value, record_id)
        await new.store.engine.transact(Entropy().token(REQUEST_ID_SIZE), [], [Delete(key)])
        await new.store.barrier()
        ((kind, what),) = (await summarize_chains(new.store)).wrong
        assert kind == Kind.SECRET_VALUE
        assert "is missing" in what


@pytest.mark.threat("T-134")
async def test_keys_replaced_by_a_restore_cannot_authenticate_audit_data_newer_than_the_backup(
    old: OldCluster, config: Config, tmp_path: Path
) -> None:
    async with restore_cluster(config, old.unlock_key, old.backup.read_bytes()) as new:
        cases = new.cases
        statements = _build_statements(cases, old.lab)
        verdict = cast("dict[str, Any]", await statements.compare(ADA, old.checkpoint))
        assert verdict["whole"] is True
        assert verdict["compared"]["former_authority"] is True
        for forged in await _forge_checkpoints(old, statements):
            with pytest.raises(PermissionDenied, match="newer than the backup"):
                await statements.compare(ADA, forged)

        directory = shutil.copytree(tmp_path / "audit", tmp_path / "copied")
        archives = AuditArchives(cases.requests, directory, cases.manager_id)
        await _trim(cases, directory)
        verdict = cast("dict[str, Any]", await archives.verify())
        results = [
            (archive["verdict"], bool(archive["follows"])) for archive in verdict["archives"]
        ]
        assert results == [
            ("whole", False), ("whole", True), ("whole", True),
        ]  # fmt: skip
        assert (await summarize_chains(new.store)).wrong == []
        name = await _trim(old.lab.founded.cases, directory)
        assert (await archives.verify())["whole"] is False
        with pytest.raises(AuditChainBroken, match="replaced root key"):
            _ = [entry async for entry in archives.entries(name)]


async def _forge_checkpoints(old: OldCluster, statements: AuditStatements) -> list[bytes]:
    """Forge two checkpoints (signed summaries) of the audit log with a stolen manager key.

    The first describes the restored cluster, and the second the original cluster. Both are dated
    before the restore.
    """
    then = old.lab.founded.clock.now_s()
    backdated = replace(
        statements,
        sign=lambda statement: _sign(old.lab, msgspec.structs.replace(statement, at=then)),
    )
    await old.lab.add_secret("after-the-theft")
    return [
        await backdated.make(ADA),
        await _build_statements(old.lab.founded.cases, old.lab).make(ADA),
    ]


@pytest.mark.control(
    "T-134", without="cluster/features/audit_reports/former_authorities.py::_is_of_its_time"
)
async def test_stolen_key_could_forge_audit_checkpoints_if_it_stayed_trusted_after_a_restore(
    old: OldCluster, config: Config, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with restore_cluster(config, old.unlock_key, old.backup.read_bytes()) as new:
        statements = _build_statements(new.cases, old.lab)
        forged, _ = await _forge_checkpoints(old, statements)
        with pytest.raises(PermissionDenied):
            await statements.compare(ADA, forged)
        monkeypatch.setattr(former_authorities, "_is_of_its_time", lambda *_: True)
        assert (await statements.compare(ADA, forged))["whole"] is True


@pytest.mark.parametrize("names", [["v1"], ["v2_whole", "v2"]], ids=["whole", "increment"])
async def test_restore_with_new_cas_upgrades_an_old_backup_to_the_newest_store_format(
    config: Config, names: list[str]
) -> None:
    key = json.loads((VECTORS / f"backup_{names[-1]}.json").read_text())["unlock_key"]
    files = [(VECTORS / f"backup_{name}.bin").read_bytes() for name in names]
    async with restore_cluster(config, key, *files) as new:
        store = new.store
        assert store.view.format == NEWEST_FORMAT
        secret = _get_secret(store, "db")
        assert store.open_value(SecretId(secret.id), secret.primary.number).reveal() == b"second"
        assert all(must_rotate(stored.record) for stored in store.view.secrets.values())
        assert list(store.view.join_tokens) == []
        assert list(store.view.recovery_keys) == []
        assert (await summarize_chains(store)).wrong == []
