"""Tests which old backups are kept, given incremental backups and changes of keys."""

from strongroom.cluster.backup.listing import list_backups
from tests.unit.backup.lab import BackupLab, verify_backup
from tests.unit.features.backup_schedule.schedules import (
    DAY_S,
    build_schedule,
    build_scheduler,
    list_backup_files,
)


async def test_base_backup_is_retained_as_long_as_its_increments(lab: BackupLab) -> None:
    schedule = build_schedule(lab, keep=1)

    async def pass_a_day() -> None:
        await build_scheduler(lab, schedule).attempt(schedule)
        lab.founded.clock.advance(DAY_S)

    await pass_a_day()
    (base,) = list_backup_files(schedule)
    first = await lab.create_increment(base, "backups/a")
    await lab.add_secret("db")
    second = await lab.create_increment(first, "backups/b")
    await pass_a_day()
    await pass_a_day()
    assert len(list_backup_files(schedule)) == 4
    assert verify_backup(base, lab.founded.unlock_key, first, second).records["secret"] == 1
    first.unlink()
    second.unlink()
    await pass_a_day()
    assert [path.name for path in list_backup_files(schedule)] == [
        "strongroom-m1-2026-01-04T00-00-00Z.backup"
    ]


async def test_backups_triggered_by_new_recovery_keys_do_not_displace_daily_backups(
    lab: BackupLab,
) -> None:
    schedule = build_schedule(lab, keep=2)
    await build_scheduler(lab, schedule).attempt(schedule)
    lab.founded.clock.advance(DAY_S)
    await build_scheduler(lab, schedule).attempt(schedule)
    daily = list_backup_files(schedule)
    for _ in range(3):
        lab.founded.clock.advance(60.0)
        await lab.add_recovery_key()
        await build_scheduler(lab, schedule).attempt(schedule)
    assert list_backup_files(schedule)[:2] == daily
    for _ in range(2):
        lab.founded.clock.advance(DAY_S)
        await build_scheduler(lab, schedule).attempt(schedule)
    assert len(list_backup_files(schedule)) == 2


async def test_every_incremental_backup_in_a_broken_chain_is_flagged(lab: BackupLab) -> None:
    base = await lab.create("base")
    await lab.create_increment(await lab.create_increment(base, "a"), "b")
    assert {backup.problem for backup in list_backups(lab.directory)} == {""}
    base.unlink()
    assert {backup.path.name: backup.problem for backup in list_backups(lab.directory)} == {
        "a": "the backup that this increment continues is not here",
        "b": "it builds on a, and the backup that this continues is not here",
    }
