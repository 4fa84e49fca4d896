"""A migration and a recovery are refused with the disk space that they need, and work with it."""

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
from tests.harness.host.mounts import mount_filesystem, mounts_taken_away
from tests.servers.manager.migrating import config, founded, held, lifecycle, migrate
from tests.servers.manager.restoring import resize
from tests.servers.manager.two_managers import YES, Two, two

__all__ = ["config", "two"]


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[Path]:
    with mounts_taken_away(tmp_path / "mounts") as mounts:
        yield mount_filesystem(mounts / "data", "tmpfs", "size=8m,mode=0700")


def provide_space(disk: Path, refusal: Conflict) -> None:
    """Grow the disk until it has what the refusal names."""
    needed = int(re.findall(r"needs (\d+) MiB", refusal.message)[0])
    used = shutil.disk_usage(disk).used
    resize(disk, used // MIB + 2 + needed)


async def test_migration(config: Config, disk: Path) -> None:
    async with founded(replace(config, data_dir=disk)) as (life, _key):
        serving = life.serving()
        with pytest.raises(Conflict, match="the migration needs") as refusal:
            await migrate(life)
        assert life.serving() is serving, "it did not stop for that"
        provide_space(disk, refusal.value)
        await migrate(life)
        assert held(life) == ("etcd", b"kept")


async def test_backup_and_recovery_without_a_quorum(two: Two, disk: Path) -> None:
    resize(disk, 200)
    shutil.copytree(two.survivor.data_dir, disk, dirs_exist_ok=True)
    async with lifecycle(replace(two.survivor, data_dir=disk)) as life:
        await life.unlock_with(UnlockKey.parse(SecretBytes(two.key.encode())))
        with pytest.raises(Conflict, match="the backup needs") as refusal:
            await life.create_backup_while_waiting()
        provide_space(disk, refusal.value)
        abandoned = await life.create_backup_while_waiting()
        await abandoned.aclose()
        with pytest.raises(Conflict, match="the recovery needs") as refusal:
            _ = [step async for step in life.recover_quorum(YES)]
        assert life.state is State.STARTING
        assert [path.name for path in (disk / "engine").iterdir()] == ["member"]
        provide_space(disk, refusal.value)
        _ = [step async for step in life.recover_quorum(YES)]
        assert life.state is State.SERVING
