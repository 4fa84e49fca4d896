"""The manager's background task for scheduled backups."""

from strongroom.cluster.backup.creating import Backups
from strongroom.cluster.config import Config
from strongroom.cluster.manager.use_cases import UseCases


async def run(config: Config, backups: Backups, cases: UseCases) -> None:
    """Create backups by the configured schedule, until cancelled."""
    from strongroom.cluster.features.backup_schedule.schedule import Schedule, ScheduledBackups

    if schedule := Schedule.of(config):
        await ScheduledBackups(schedule, backups, cases.requests, cases.own, cases.manager_id).run()
