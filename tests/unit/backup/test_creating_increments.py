"""An incremental backup holds only changes, and restores the store together with its bases."""

from pathlib import Path

import msgspec
import pytest

from strongroom.cluster.backup.creating import Base
from strongroom.cluster.backup.keys import OpeningKey
from strongroom.cluster.backup.reading import OpenBackup, Verification, digest_of, read_cover
from strongroom.cluster.control.policy import Action
from strongroom.cluster.protocol.errors import Conflict, IntegrityError, InvalidRequest, Unavailable
from strongroom.cluster.protocol.ids import Incarnation, Revision
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.store.audit_trim import AuditTrim
from strongroom.cluster.store.records.audit import AuditEntry
from tests.unit.backup.lab import ADA, BackupLab, verify_backup

Content = list[tuple[str, bytes, int, bytes]]


def read_base(path: Path) -> Base:
    """Return a backup's revision and digest, which identify it as the base of an incremental
    backup.
    """
    return Base(Revision.parse(read_cover(path).head.revision), digest_of(path))


async def create_increment(lab: BackupLab, base: Path, name: str) -> Path:
    """Write an incremental backup with the changes since the backup `base`."""
    return await lab.write(
        await lab.backups.create(ADA, Action.BACKUP_CREATE, read_base(base)), name
    )


def read_content(key: OpeningKey, first: Path, *more: Path) -> Content:
    """Decrypt the full backup `first` with its incremental backups `more`, and return all records
    in a form that can be compared. Ordinary records are sorted, and audit records follow in their
    original order.
    """
    backup = OpenBackup.open(first, key, *more)
    found = []
    for sealed in backup.entries():
        opened = backup.open_entry(sealed)
        found.append((sealed.kind, sealed.key, opened.generation, opened.plaintext))
    records = sorted(entry for entry in found if entry[0] != "audit")
    return records + [entry for entry in found if entry[0] == "audit"]


async def test_full_backup_plus_increments_equals_a_new_full_backup(lab: BackupLab) -> None:
    """Incremental backups must capture added, changed, removed and recreated records, key
    rotations, and trimming of the audit log.
    """
    founded = lab.founded
    secrets, key = founded.cases.secrets, founded.unlock_key
    for name in ("kept", "rotated", "removed"):
        await lab.add_secret(name)
    whole = await lab.create("whole")
    await secrets.rotate(lab.context(), "rotated", SecretBytes(b"second"))
    await secrets.remove(lab.context(), "removed")
    await lab.add_secret("new")
    first = await create_increment(lab, whole, "first")
    assert read_cover(first).head.records < read_cover(first).head.listed
    assert first.stat().st_size < whole.stat().st_size
    await founded.cases.keys.rotate(lab.context())
    await lab.add_secret("removed", b"again")
    await founded.started.engine.compact(founded.store.view.revision)
    second = await create_increment(lab, first, "second")
    trim = AuditTrim(
        founded.store, founded.clock, founded.entropy, lab.directory / "audit",
        founded.cases.manager_id,
    )  # fmt: skip
    entry = AuditEntry(at=0.0, caller="c", action="audit.trim", resource="audit", allowed=True)
    await trim.trim((), lambda detail: msgspec.structs.replace(entry, detail=detail))
    third = await create_increment(lab, second, "third")
    for files in ((whole, first), (whole, first, second), (whole, first, second, third)):
        verification = Verification(OpenBackup.open(files[0], key, *files[1:]))
        assert list(verification.run())
        assert verification.records["secret"] == (3 if len(files) == 2 else 4)
    opened = read_content(key, whole, first, second, third)
    assert opened == read_content(key, await lab.create("again"))[:-1]  # without its own entry
    assert OpenBackup.open(whole, key, first, second, third).check() >= len(opened)


async def test_incomplete_or_misordered_backup_chain_is_refused(lab: BackupLab) -> None:
    key = lab.founded.unlock_key
    whole, other = await lab.create("whole"), await lab.create("other")
    first = await create_increment(lab, whole, "first")
    second = await create_increment(lab, first, "second")
    for files, message in (
        ((first,), "first is an increment, and the file that it continues is missing"),
        ((whole, second), "second is an increment, and the file that it continues is missing"),
        ((whole, second, first), "second continues first; name it directly after that file"),
        ((other, first), "first is an increment, and the file that it continues is missing"),
        ((whole, other), "other is a whole backup; name it alone, or first"),
    ):
        with pytest.raises(InvalidRequest, match=message):
            OpenBackup.open(files[0], key, *files[1:])


async def test_incremental_backup_is_refused_if_its_base_is_not_in_the_history_of_this_store(
    lab: BackupLab,
) -> None:
    base = read_base(await lab.create())
    revision, digest = base.revision, base.digest
    earlier = Revision(Incarnation(1, revision.incarnation.unique), revision.number)
    with pytest.raises(Conflict, match="create a full backup"):
        await lab.backups.create(ADA, base=Base(earlier, digest))
    later = revision._replace(number=revision.number + 1_000)
    with pytest.raises(Unavailable):
        await lab.backups.create(ADA, base=Base(later, digest))


@pytest.mark.threat("T-84")
async def test_incremental_backup_with_a_forged_base_fails_verification(lab: BackupLab) -> None:
    """A request for an incremental backup identifies its base backup by digest and revision. An
    attacker could combine an old backup's digest with a newer revision, so that the changes in
    between are left out. Verification must notice the missing records.
    """
    old = await lab.create("old")
    await lab.add_secret("between")
    new = await lab.create("new")
    false = Base(read_base(new).revision, digest_of(old))
    path = await lab.write(await lab.backups.create(ADA, base=false), "false")
    with pytest.raises(IntegrityError, match="need records"):
        verify_backup(old, lab.founded.unlock_key, path)
