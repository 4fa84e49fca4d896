"""Attaches the migration to a manager."""

from strongroom.cluster.manager.recovery.engine_change import EngineChanges, ReportProgress


async def migrate(changes: EngineChanges, report: ReportProgress) -> None:
    """Load the migration's code, and run it."""
    from strongroom.cluster.features.store_migration import operations

    await operations.migrate(changes, report)
