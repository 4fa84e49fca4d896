"""Backups contain the whole store at one revision, and open with the right keys only."""

import msgspec
import pytest

from strongroom.cluster.backup import creating
from strongroom.cluster.backup.keys import RecoveryKey, UnlockKey
from strongroom.cluster.backup.reading import OpenBackup, read_cover
from strongroom.cluster.control.policy import Action, Resource, Role, authorize
from strongroom.cluster.protocol.api.operators import OperatorDraft
from strongroom.cluster.protocol.api.recovery_keys import RecoveryKeyDraft
from strongroom.cluster.protocol.errors import (
    AlreadyExists,
    Conflict,
    IntegrityError,
    NotFound,
    PermissionDenied,
    Unavailable,
)
from strongroom.cluster.protocol.key_checks import MOST_RECOVERY_KEYS
from strongroom.cluster.seal.envelope import open_record
from strongroom.cluster.store.audit_trim import AuditTrim
from strongroom.cluster.store.records.audit import AuditEntry
from strongroom.cluster.store.records.codec import decode
from strongroom.cluster.store.records.kinds import Kind as RecordKind
from strongroom.cluster.store.records.secrets import SecretValueRecord
from tests.unit.backup.lab import ADA, BackupLab, build_operator, verify_backup


async def test_backup_contains_the_whole_store(lab: BackupLab) -> None:
    await lab.add_secret("db", b"first")
    await lab.add_secret("token")
    path = await lab.create()
    found = verify_backup(path, lab.founded.unlock_key)
    store = lab.founded.store
    assert found.records["secret"] == found.records["secret-value"] == 2
    assert sum(found.records.values()) == len(store.generations())
    assert found.audit_record_count == 3  # two secrets and the backup itself
    cover = read_cover(path)
    assert cover.head.revision == str(store.revision(store.view.revision))
    assert cover.head.cluster_id == store.cluster.cluster_id
    backup = OpenBackup.open(path, lab.founded.unlock_key)
    values = set()
    for entry in backup.entries():
        if entry.kind == RecordKind.SECRET_VALUE:
            opened = open_record(
                backup.keyring, kind=entry.kind, engine_key=entry.key, sealed=entry.value
            )
            record = decode(RecordKind.SECRET_VALUE, opened.plaintext)
            assert isinstance(record, SecretValueRecord)
            values.add(record.value.reveal())
    assert values == {b"first", b"canary"}


async def test_backup_excludes_changes_made_while_it_is_streamed(lab: BackupLab) -> None:
    """A backup must be a consistent snapshot of the moment at which it was requested. Writes, a key
    rotation or a compaction of the store during the download must not affect it.
    """
    await lab.add_secret("db")
    founded = lab.founded
    at = await lab.backups.create(ADA)
    revision = founded.store.view.revision
    for number in range(20):
        await lab.add_secret(f"later-{number}")
    await founded.cases.keys.rotate(lab.context())
    await founded.started.engine.compact(founded.store.view.revision)
    path = await lab.write(at)
    found = verify_backup(path, founded.unlock_key)
    assert found.records["secret"] == 1
    assert read_cover(path).head.revision.endswith(f".{revision}")


async def test_backup_fails_if_the_audit_log_is_trimmed_meanwhile(
    lab: BackupLab, monkeypatch: pytest.MonkeyPatch
) -> None:
    await lab.add_secret("db")
    founded = lab.founded
    monkeypatch.setattr(creating, "CHUNK_BYTES", 1)
    parts = await lab.backups.create(ADA)
    await anext(parts)
    trim = AuditTrim(
        founded.store, founded.clock, founded.entropy, lab.directory / "audit",
        founded.cases.manager_id,
    )  # fmt: skip
    entry = AuditEntry(at=0.0, caller="c", action="audit.trim", resource="audit", allowed=True)
    await trim.trim((), lambda detail: msgspec.structs.replace(entry, detail=detail))
    with pytest.raises(Unavailable, match="trimmed"):
        await lab.write(parts)
    found = verify_backup(await lab.create(), founded.unlock_key)
    assert found.checkpoint is not None


async def test_recovery_key_decrypts_backups_made_after_it_was_added(lab: BackupLab) -> None:
    before = await lab.create("before")
    key = await lab.add_recovery_key()
    path = await lab.create()
    assert RecoveryKey.parse(key.text()).public_key == key.public_key
    assert verify_backup(path, key).records["recovery-key"] == 1
    assert verify_backup(path, lab.founded.unlock_key).audit_record_count
    with pytest.raises(PermissionDenied, match="opens with unlock key"):
        OpenBackup.open(before, key)
    (shown,) = lab.recovery_keys.list(ADA)["recovery_keys"]
    with pytest.raises(PermissionDenied, match=f"or recovery key {shown['id']}"):
        OpenBackup.open(path, UnlockKey.generate(lab.founded.entropy))
    await lab.recovery_keys.remove(lab.context(), str(shown["id"]))
    assert len(read_cover(await lab.create()).slots) == 1


async def test_adding_duplicate_or_too_many_recovery_keys_or_removing_an_unknown_one_fails(
    lab: BackupLab,
):
    key = await lab.add_recovery_key()
    with pytest.raises(AlreadyExists):
        await lab.recovery_keys.create(
            lab.context(),
            RecoveryKeyDraft(public_key=key.public_key, proof_key=key.proof_key.reveal()),
        )
    for _ in range(MOST_RECOVERY_KEYS - 1):
        await lab.add_recovery_key()
    with pytest.raises(Conflict, match="at most"):
        await lab.add_recovery_key()
    with pytest.raises(NotFound):
        await lab.recovery_keys.remove(lab.context(), "none")


async def test_damaged_store_is_not_backed_up(lab: BackupLab) -> None:
    """Otherwise a backup with damaged records could replace the last good backup."""
    lab.founded.store.view.report_fault("node", "changed by the test")
    with pytest.raises(IntegrityError):
        await lab.backups.create(ADA)


@pytest.mark.threat("T-83")
async def test_backup_role_can_only_create_backups_and_renew_its_certificate(
    lab: BackupLab,
) -> None:
    principal = build_operator("cron", Role.BACKUP)
    allowed = set()
    for action in Action:
        resource = Resource("any", owner="cron")
        try:
            authorize(principal, action, resource, lab.founded.clock.now())
        except PermissionDenied:
            continue
        allowed.add(action)
    assert allowed == {Action.BACKUP_CREATE, Action.OPERATOR_RENEW, Action.OPERATOR_CONFIRM}
    verify_backup(await lab.write(await lab.backups.create(principal)), lab.founded.unlock_key)
    for role in (Role.DEPLOYER, Role.AUDITOR, Role.NODE):
        with pytest.raises(PermissionDenied):
            await lab.backups.create(build_operator("eve", role))


async def test_operator_can_be_added_with_the_backup_role(lab: BackupLab) -> None:
    response = await lab.founded.cases.operators.add(
        lab.context(), OperatorDraft(name="cron", role="backup")
    )
    assert response.body["role"] == "backup"
