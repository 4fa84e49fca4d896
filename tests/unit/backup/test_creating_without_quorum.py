"""A manager without a quorum still creates scheduled backups, and backups that the local root user
requests.
"""

import pytest

from strongroom.cluster.backup import creating
from strongroom.cluster.backup.reading import read_cover
from strongroom.cluster.cli.backups.backup_sending import send_backup
from strongroom.cluster.cli.main import main
from strongroom.cluster.control.callers import LOCAL_ROOT
from strongroom.cluster.features.audit_reports.operations import AuditFilter, AuditQuery
from strongroom.cluster.protocol.errors import NoQuorum, Unavailable
from tests.unit.backup.lab import ADA, BackupLab, verify_backup
from tests.unit.features.backup_schedule.schedules import (
    DAY_S,
    build_schedule,
    build_scheduler,
    list_backup_files,
)


async def test_backup_made_without_quorum_is_added_to_the_audit_log_when_quorum_returns(
    lab: BackupLab,
):
    await lab.add_secret("db")
    store, cases = lab.founded.store, lab.founded.cases
    store.majority.record(is_lost=True)
    path = await lab.write(await lab.backups.create(LOCAL_ROOT))
    assert read_cover(path).head.without_quorum
    assert verify_backup(path, lab.founded.unlock_key).records["secret"] == 1
    store.majority.record(is_lost=False)
    await cases.refusals.flush(store)
    (entry,) = (await AuditQuery(cases.requests).read(ADA, AuditFilter(action="backup")))["entries"]
    assert entry["caller"] == "local-root"
    assert entry["allowed"] is True
    assert entry["detail"] == "without a quorum"


@pytest.mark.parametrize("is_cut_off", [True, False])
async def test_backup_ls_and_restore_warn_of_a_backup_made_without_quorum(
    lab: BackupLab, capsys: pytest.CaptureFixture[str], is_cut_off: bool
) -> None:
    """A manager without a quorum may have missed recent writes. Without a warning, an admin could
    restore its backup because it has the latest date, although another backup has newer data.
    """
    lab.founded.store.majority.record(is_lost=is_cut_off)
    path = await lab.write(await lab.backups.create(LOCAL_ROOT))
    assert main(["backup", "ls", str(path.parent)]) == 0
    assert ("written without a quorum" in capsys.readouterr().out) is is_cut_off
    with pytest.raises(Unavailable):
        send_backup(str(path.parent / "absent.sock"), [path], "sqlite")
    assert ("written without a quorum" in capsys.readouterr().err) is is_cut_off


async def test_backup_made_without_quorum_can_be_the_base_of_an_incremental_backup(lab: BackupLab):
    """A backup made without a quorum can contain an audit record that is newer than the backup's
    stated revision. The next incremental backup repeats that record, and verification must accept
    the duplicate.
    """
    await lab.add_secret("db")
    await lab.create()
    lab.founded.store.majority.record(is_lost=True)
    base = await lab.write(await lab.backups.create(LOCAL_ROOT), "base")
    lab.founded.store.majority.record(is_lost=False)
    await lab.add_secret("later")
    found = verify_backup(
        base, lab.founded.unlock_key, await lab.create_increment(base, "increment")
    )
    assert found.records["secret"] == 2
    assert found.audit_record_count == 4


@pytest.mark.threat("T-138")
@pytest.mark.control("T-138", without="cluster/backup/creating.py::require_local_caller")
async def test_operator_cannot_create_a_backup_without_quorum(
    lab: BackupLab, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Without a quorum, a manager can neither audit the backup nor know whether the other managers
    have removed the operator.
    """
    lab.founded.store.majority.record(is_lost=True)
    with pytest.raises(NoQuorum, match="backup create DIRECTORY --admin-socket"):
        await lab.create()
    monkeypatch.setattr(creating, "require_local_caller", lambda *_arguments: None)
    assert verify_backup(await lab.create(), lab.founded.unlock_key).records["cluster"] == 1


async def test_backup_scheduler_without_quorum_writes_one_backup_and_deletes_none(lab: BackupLab):
    schedule = build_schedule(lab, keep=1)
    backups = build_scheduler(lab, schedule)
    await backups.attempt(schedule)
    await lab.add_secret("db")
    lab.founded.store.majority.record(is_lost=True)
    for _day in range(3):
        lab.founded.clock.advance(DAY_S)
        await backups.attempt(schedule)
    _before, last = list_backup_files(schedule)
    assert verify_backup(last, lab.founded.unlock_key).records["secret"] == 1
    lab.founded.store.majority.record(is_lost=False)
    await lab.founded.cases.refusals.flush(lab.founded.store)
    await backups.attempt(schedule)
    (only,) = list_backup_files(schedule)
    assert not read_cover(only).head.without_quorum
