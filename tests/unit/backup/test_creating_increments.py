"""An increment has what changed, and restores with the files before it to the same store."""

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
from tests.unit.backup.lab import ADA, BackupLab, verified

Content = list[tuple[str, bytes, int, bytes]]


def base_of(path: Path) -> Base:
    """Return what a client tells the manager of the backup to continue."""
    return Base(Revision.parse(read_cover(path).head.revision), digest_of(path))


async def increment(lab: BackupLab, base: Path, name: str) -> Path:
    """Write an increment of a backup."""
    return await lab.write(await lab.backups.create(ADA, Action.BACKUP_CREATE, base_of(base)), name)


def content_of(key: OpeningKey, first: Path, *more: Path) -> Content:
    """Return the opened records in any order, then the links in theirs."""
    backup = OpenBackup.open(first, key, *more)
    found = []
    for sealed in backup.entries():
        opened = backup.open_entry(sealed)
        found.append((sealed.kind, sealed.key, opened.generation, opened.plaintext))
    records = sorted(one for one in found if one[0] != "audit")
    return records + [one for one in found if one[0] == "audit"]


async def test_whole_backup_and_increments_are_the_store(lab: BackupLab) -> None:
    """Records are added, changed, removed and created again; keys are rotated; the audit is
    trimmed between the files."""
    founded = lab.founded
    secrets, key = founded.cases.secrets, founded.unlock_key
    for name in ("kept", "rotated", "removed"):
        await lab.add_secret(name)
    whole = await lab.create("whole")
    await secrets.rotate(lab.context(), "rotated", SecretBytes(b"second"))
    await secrets.remove(lab.context(), "removed")
    await lab.add_secret("new")
    first = await increment(lab, whole, "first")
    assert read_cover(first).head.records < read_cover(first).head.listed
    assert first.stat().st_size < whole.stat().st_size
    await founded.cases.keys.rotate(lab.context())
    await lab.add_secret("removed", b"again")
    await founded.started.engine.compact(founded.store.view.revision)
    second = await increment(lab, first, "second")
    trim = AuditTrim(
        founded.store, founded.clock, founded.entropy, lab.directory / "audit",
        founded.cases.manager_id,
    )  # fmt: skip
    entry = AuditEntry(at=0.0, caller="c", action="audit.trim", resource="audit", allowed=True)
    await trim.trim((), lambda detail: msgspec.structs.replace(entry, detail=detail))
    third = await increment(lab, second, "third")
    for files in ((whole, first), (whole, first, second), (whole, first, second, third)):
        verification = Verification(OpenBackup.open(files[0], key, *files[1:]))
        assert list(verification.run())
        assert verification.records["secret"] == (3 if len(files) == 2 else 4)
    opened = content_of(key, whole, first, second, third)
    assert opened == content_of(key, await lab.create("again"))[:-1]  # without its own entry
    assert OpenBackup.open(whole, key, first, second, third).check() >= len(opened)


async def test_files_that_do_not_continue_each_other_are_refused(lab: BackupLab) -> None:
    key = lab.founded.unlock_key
    whole, other = await lab.create("whole"), await lab.create("other")
    first = await increment(lab, whole, "first")
    second = await increment(lab, first, "second")
    for files, said in (
        ((first,), "first is an increment, and the file that it continues is missing"),
        ((whole, second), "second is an increment, and the file that it continues is missing"),
        ((whole, second, first), "second continues first; name it directly after that file"),
        ((other, first), "first is an increment, and the file that it continues is missing"),
        ((whole, other), "other is a whole backup; name it alone, or first"),
    ):
        with pytest.raises(InvalidRequest, match=said):
            OpenBackup.open(files[0], key, *files[1:])


async def test_only_backups_of_this_store_are_continued(lab: BackupLab) -> None:
    base = base_of(await lab.create())
    revision, digest = base.revision, base.digest
    earlier = Revision(Incarnation(1, revision.incarnation.unique), revision.number)
    with pytest.raises(Conflict, match="create a full backup"):
        await lab.backups.create(ADA, base=Base(earlier, digest))
    later = revision._replace(number=revision.number + 1_000)
    with pytest.raises(Unavailable):
        await lab.backups.create(ADA, base=Base(later, digest))


@pytest.mark.threat("T-84")
async def test_increment_with_a_false_base_is_noticed(lab: BackupLab) -> None:
    """An operator with the role backup names the digest of one backup and the time of another."""
    old = await lab.create("old")
    await lab.add_secret("between")
    new = await lab.create("new")
    false = Base(base_of(new).revision, digest_of(old))
    path = await lab.write(await lab.backups.create(ADA, base=false), "false")
    with pytest.raises(IntegrityError, match="need records"):
        verified(old, lab.founded.unlock_key, path)
