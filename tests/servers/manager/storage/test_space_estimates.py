"""On a small disk, migration and recovery state how much space they need, and that suffices."""

import re
import shutil
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from strongroom.cluster.config import Config
from strongroom.cluster.host.disk_space import MIB
from strongroom.cluster.manager.lifecycle import State
from strongroom.cluster.protocol.errors import Conflict
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.seal.unlock import UnlockKey
from tests.harness.host.mounts import mount_filesystem, unmount_afterwards
from tests.servers.manager.lifecycles import run_manager
from tests.servers.manager.migrating import (
    config,
    init_on_sqlite,
    migrate,
    read_engine_and_value,
)
from tests.servers.manager.restoring import resize_disk
from tests.servers.manager.two_managers import YES, TwoManagers, two

__all__ = ["config", "two"]


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[Path]:
    with unmount_afterwards(tmp_path / "mounts") as mounts:
        yield mount_filesystem(mounts / "data", "tmpfs", "size=8m,mode=0700")


def provide_space(disk: Path, refusal: Conflict) -> None:
    """Enlarge the test file system `disk` until it has as much free space as the out-of-space error
    `refusal` asks for.
    """
    needed = int(re.findall(r"needs (\d+) MiB", refusal.message)[0])
    used = shutil.disk_usage(disk).used
    resize_disk(disk, used // MIB + 2 + needed)


async def test_migration_succeeds_with_the_disk_space_that_its_error_message_asked_for(
    config: Config, disk: Path
) -> None:
    async with init_on_sqlite(replace(config, data_dir=disk)) as (manager, _key):
        serving = manager.serving()
        with pytest.raises(Conflict, match="the migration needs") as refusal:
            await migrate(manager)
        assert manager.serving() is serving, "it did not stop for that"
        provide_space(disk, refusal.value)
        await migrate(manager)
        assert read_engine_and_value(manager) == ("etcd", b"kept")


async def test_backup_and_quorum_recovery_succeed_with_the_disk_space_their_errors_asked_for(
    two: TwoManagers, disk: Path
) -> None:
    resize_disk(disk, 200)
    shutil.copytree(two.survivor.data_dir, disk, dirs_exist_ok=True)
    async with run_manager(replace(two.survivor, data_dir=disk)) as manager:
        await manager.unlock_with(UnlockKey.parse(SecretBytes(two.key.encode())))
        with pytest.raises(Conflict, match="the backup needs") as refusal:
            await manager.create_backup_while_waiting()
        provide_space(disk, refusal.value)
        abandoned = await manager.create_backup_while_waiting()
        await abandoned.aclose()
        with pytest.raises(Conflict, match="the recovery needs") as refusal:
            _ = [step async for step in manager.recover_quorum(YES)]
        assert manager.state is State.STARTING
        assert [path.name for path in (disk / "engine").iterdir()] == ["member"]
        provide_space(disk, refusal.value)
        _ = [step async for step in manager.recover_quorum(YES)]
        assert manager.state is State.SERVING
