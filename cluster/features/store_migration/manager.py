"""The entry point through which a manager runs `strongroom store migrate`."""

from strongroom.cluster.manager.recovery.engine_change import EngineChanges, ReportProgress


async def migrate(changes: EngineChanges, report: ReportProgress) -> None:
    """Migrate the store from SQLite to etcd, importing the migration code on first use."""
    from strongroom.cluster.features.store_migration import operations

    await operations.migrate(changes, report)
