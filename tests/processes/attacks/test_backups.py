"""An attacker with access to backup files can neither read secrets nor forge a backup."""

import hashlib
from collections.abc import AsyncIterator, Iterator
from datetime import datetime
from pathlib import Path

import msgspec
import pytest

from strongroom.cluster.backup import file, keys, reading
from strongroom.cluster.backup.file import BackupWriter, KeySlot, Part, PartType, read_parts
from strongroom.cluster.backup.keys import RecoveryKey
from strongroom.cluster.backup.reading import OpenBackup, read_cover
from strongroom.cluster.control import requests
from strongroom.cluster.control.policy import Action, Principal, Resource, Role
from strongroom.cluster.features.backup_schedule import schedule
from strongroom.cluster.protocol.api.recovery_keys import RecoveryKeyDraft
from strongroom.cluster.protocol.errors import (
    ClusterError,
    HookFailed,
    IntegrityError,
    InvalidRequest,
    PermissionDenied,
)
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.seal import aead, offline_key
from strongroom.cluster.seal.keyring import new_keyring
from strongroom.cluster.store.records.audit import AuditEntry
from tests.harness.fakes.clock import ManualClock
from tests.servers.manager.initialised_cluster import initialise_cluster
from tests.unit.backup.lab import BackupLab, build_operator, verify_backup

CANARY = "canary-7f3a"


@pytest.fixture
async def lab(tmp_path: Path, clock: ManualClock, seed: int) -> AsyncIterator[BackupLab]:
    async with initialise_cluster(tmp_path, clock, seed) as founded:
        yield BackupLab(founded, tmp_path)


def allow(principal: Principal, action: Action, resource: Resource, now: datetime) -> AuditEntry:
    """Replace `policy.authorize`: allow every request."""
    return AuditEntry(
        at=now.timestamp(), caller=principal.name, action=action.value,
        resource=str(resource), allowed=True,
    )  # fmt: skip


@pytest.mark.threat("T-83")
async def test_backup_contains_no_plaintext_name_value_or_root_key(lab: BackupLab) -> None:
    await lab.add_secret(CANARY, CANARY.encode())
    await lab.add_recovery_key()
    content = (await lab.create()).read_bytes()
    assert CANARY.encode() not in content
    assert b"operator/ada" not in content
    root_key = lab.founded.founding.contents.root_key.reveal()
    assert root_key not in content


@pytest.mark.control("T-83", without="cluster/control/policy.py::authorize")
async def test_operator_with_backup_role_cannot_list_recovery_keys(
    lab: BackupLab, monkeypatch: pytest.MonkeyPatch
) -> None:
    cron = build_operator("cron", Role.BACKUP)
    recovery_keys = lab.recovery_keys
    with pytest.raises(PermissionDenied):
        recovery_keys.list(cron)
    monkeypatch.setattr(requests, "authorize", allow)
    assert recovery_keys.list(cron)["recovery_keys"] == []


def assemble_backup(parts: Iterator[Part]) -> bytes:
    """Build a backup file from `parts` with a valid checksum, as an attacker without keys could."""
    content = file.MAGIC + file.WHOLE.to_bytes(2)
    for part in parts:
        content += len(part.content).to_bytes(4) + bytes([part.type]) + part.content
    return content + hashlib.sha256(content).digest()


def load_parts(path: Path) -> list[Part]:
    with path.open("rb") as opened:
        return list(read_parts(opened.read))


@pytest.mark.threat("T-84")
async def test_truncated_or_changed_backup_is_refused(lab: BackupLab) -> None:
    await lab.add_secret("db")
    path = await lab.create()
    content = path.read_bytes()
    key = lab.founded.unlock_key
    for size in (0, 5, 7, 9, 200, len(content) // 2, len(content) - 32, len(content) - 1):
        path.write_bytes(content[:size])
        with pytest.raises((IntegrityError, InvalidRequest)):
            verify_backup(path, key)
    for at in range(0, len(content), len(content) // 97):
        changed = bytearray(content)
        changed[at] ^= 1
        path.write_bytes(changed)
        with pytest.raises(ClusterError):
            verify_backup(path, key)
    path.write_bytes(content + b"x")
    with pytest.raises(IntegrityError):
        verify_backup(path, key)
    path.write_bytes(content)
    assert verify_backup(path, key).audit_record_count


@pytest.mark.control("T-84", without="cluster/backup/file.py::check_end")
async def test_backup_with_omitted_record_is_refused(
    lab: BackupLab, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise an attacker could delete a record, such as a node's revocation, from a backup file.
    The file's checksum does not prevent that, because anyone can recompute it.
    """
    await lab.add_secret("db")
    path = await lab.create()
    parts = load_parts(path)
    last = max(at for at, part in enumerate(parts) if part.type is PartType.AUDIT_RECORD)
    path.write_bytes(assemble_backup(part for at, part in enumerate(parts) if at != last))
    backup = OpenBackup.open(path, lab.founded.unlock_key)
    with pytest.raises(IntegrityError, match="was changed"):
        list(backup.entries())
    monkeypatch.setattr(reading, "check_end", lambda *_seen: None)
    assert len(list(backup.entries())) == len(parts) - 5


@pytest.mark.threat("T-84")
async def test_backup_with_records_of_another_backup_is_refused(lab: BackupLab) -> None:
    """Otherwise an attacker could copy records from an older backup into a newer one, so that
    restoring it would give a revoked node its access back.
    """
    await lab.add_secret("db")
    old, new = load_parts(await lab.create("old")), await lab.create("new")
    mixed = load_parts(new)
    mixed[3:-1] = old[3:-1]
    new.write_bytes(assemble_backup(iter(mixed)))
    with pytest.raises(IntegrityError):
        verify_backup(new, lab.founded.unlock_key)


@pytest.mark.threat("T-84")
@pytest.mark.control("T-84", without="cluster/backup/keys.py::RecoveryKey.open")
async def test_backup_forged_with_public_recovery_key_is_refused(
    lab: BackupLab, monkeypatch: pytest.MonkeyPatch
) -> None:
    key = await lab.add_recovery_key()
    head = msgspec.json.encode(read_cover(await lab.create()).head)
    entropy = lab.founded.entropy
    root_key, keyring = SecretBytes(entropy.token(32)), new_keyring(entropy)
    sealed = aead.hpke_seal(key.public_key, keys._PURPOSE, head, root_key)
    slot = KeySlot(offline_key.key_id(key.public_key), sealed)
    writer = BackupWriter(keyring, entropy)
    path = lab.directory / "forged"
    path.write_bytes(writer.head(head, (slot,), keyring.wrap(root_key, entropy)) + writer.end())
    with pytest.raises(PermissionDenied):
        OpenBackup.open(path, key)

    def without_proof(self: RecoveryKey, slot: KeySlot, bound: bytes) -> SecretBytes:
        return aead.hpke_open(self._private_key, keys._PURPOSE, bound, slot.sealed)

    monkeypatch.setattr(RecoveryKey, "open", without_proof)
    assert OpenBackup.open(path, key).root_key == root_key


@pytest.mark.threat("T-96")
@pytest.mark.control("T-96", without="cluster/features/backup_schedule/schedule.py::find_program")
async def test_manager_refuses_to_run_a_world_writable_backup_upload_program(
    lab: BackupLab, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Any local user could edit the program, and so gain the manager's access to the store."""
    program, ran = lab.directory / "store-it", lab.directory / "ran"
    program.write_text(f"#!/bin/sh\nenv > {ran}\nls /proc/self/fd >> {ran}\n")
    path = await lab.create()
    program.chmod(0o777)
    with pytest.raises(HookFailed, match="writable by others"):
        await schedule.send((str(program),), path)
    assert not ran.exists()
    monkeypatch.setattr(schedule, "find_program", Path)
    await schedule.send((str(program),), path)
    assert ran.exists()


@pytest.mark.threat("T-96")
async def test_backup_upload_program_gets_no_plaintext_and_inherits_no_environment(
    lab: BackupLab, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("CANARY", CANARY)
    await lab.add_secret(CANARY, CANARY.encode())
    seen, path = lab.directory / "seen", await lab.create()
    script = f"tr '\\0' ' ' < /proc/$$/environ > {seen}; tr '\\0' ' ' < /proc/$$/cmdline >> {seen}"
    await schedule.send(("sh", "-c", f"{script}; cat >> {seen}"), path)
    content = seen.read_bytes()
    assert content.startswith(b"PATH=")
    assert content.endswith(path.read_bytes())
    assert CANARY.encode() not in content


async def test_invalid_public_key_is_refused_as_a_backup_recovery_key(lab: BackupLab) -> None:
    """No backup could be encrypted with an X25519 public key that is too short or all zeros."""
    for public_key in (bytes(32), b"short"):
        with pytest.raises(InvalidRequest):
            await lab.recovery_keys.create(
                lab.context(), RecoveryKeyDraft(public_key=public_key, proof_key=bytes(32))
            )
