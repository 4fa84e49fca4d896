"""Helpers that build a backup schedule, and read its backup files and status warnings."""

from dataclasses import replace
from datetime import timedelta
from pathlib import Path

from strongroom.cluster.features.backup_schedule.schedule import Schedule, ScheduledBackups
from strongroom.cluster.manager.reporting.status import ClusterStatus
from tests.unit.backup.lab import ADA, BackupLab

DAY_S = 86_400.0


def build_schedule(lab: BackupLab, command: tuple[str, ...] = (), keep: int = 2) -> Schedule:
    """Return a daily backup schedule whose target directory already exists."""
    directory = lab.directory / "backups"
    directory.mkdir(exist_ok=True)
    config = replace(
        lab.founded.config, backup_every=timedelta(days=1), backup_directory=directory,
        backup_keep=keep, backup_command=command,
    )  # fmt: skip
    schedule = Schedule.of(config)
    assert schedule is not None
    return schedule


def build_scheduler(lab: BackupLab, schedule: Schedule) -> ScheduledBackups:
    """Return a new backup scheduler, as a manager creates it at startup."""
    cases = lab.founded.cases
    return ScheduledBackups(schedule, lab.backups, cases.requests, cases.own, cases.manager_id)


def list_backup_files(schedule: Schedule) -> list[Path]:
    return sorted(schedule.directory.iterdir())


async def read_status_findings(lab: BackupLab) -> str:
    founded = lab.founded
    status = ClusterStatus(
        founded.config, founded.store, founded.started, founded.cases.requests,
        founded.cases.presence, founded.cases.hooks.count_usable_passwords,
    )  # fmt: skip
    return str((await status.read(ADA))["findings"])
