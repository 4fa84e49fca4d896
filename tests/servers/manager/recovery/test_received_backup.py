"""A restore brings back the audit exports, and reports the space it needs if the disk is full."""

import os
import re
from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path

import pytest

from strongroom.cluster.backup import file as backup_file
from strongroom.cluster.backup import reading
from strongroom.cluster.backup.audit_exports import list_exports
from strongroom.cluster.backup.reading import read_cover
from strongroom.cluster.config import Config
from strongroom.cluster.control.callers import LOCAL_ROOT
from strongroom.cluster.features.audit_reports.manager import create_archives
from strongroom.cluster.features.audit_reports.operations import AuditQuery
from strongroom.cluster.host.system import Clock
from strongroom.cluster.manager.lifecycle import Lifecycle, State
from strongroom.cluster.manager.recovery.received_backup import ReceivedBackup, RestoreSize
from strongroom.cluster.protocol.errors import IntegrityError, StorageFull
from tests.harness.fakes.clock import ManualClock
from tests.harness.host.mounts import mount_filesystem, unmount_afterwards
from tests.harness.servers.etcd_cluster import require_etcd
from tests.servers.manager.initialised_cluster import initialise_cluster
from tests.servers.manager.lifecycles import run_manager
from tests.servers.manager.restoring import (
    build_request,
    config,
    read_values,
    resize_disk,
    restore,
)
from tests.unit.backup.lab import BackupLab

__all__ = ["config"]


@pytest.fixture
async def lab(tmp_path: Path, clock: ManualClock, seed: int) -> AsyncIterator[BackupLab]:
    clock.advance(Clock().now_s() - clock.now_s())  # the restore runs on the real one
    (tmp_path / "source").mkdir()
    async with initialise_cluster(tmp_path / "source", clock, seed) as cluster:
        yield BackupLab(cluster, tmp_path / "source")


async def restore_files(life: Lifecycle, lab: BackupLab, engine: str, *paths: Path) -> None:
    """Upload backup files to a manager and restore them, as `backup restore` does."""
    contents = [path.read_bytes() for path in paths]
    size = RestoreSize(engine, sum(map(len, contents)))
    for number, content in enumerate(contents):
        await life.receive_backup(0, content, number, size)
    await restore(
        life, build_request(engine, unlock_key=lab.founded.unlock_key.text().reveal().decode())
    )


async def test_restore_brings_back_audit_exports_from_full_and_incremental_backups(
    lab: BackupLab, config: Config
) -> None:
    await lab.add_secret("first")
    os.utime(await lab.trim_audit(), (1e9, 1e9))
    whole = await lab.create("whole")
    quiet = await lab.create_increment(whole, "quiet")
    for name in ("second", "third"):
        await lab.add_secret(name)
        await lab.trim_audit()
    last = await lab.create_increment(quiet, "last")
    heads = [read_cover(path).head for path in (whole, quiet, last)]
    assert [(head.exports, head.exported) for head in heads] == [(1, 1), (0, 1), (2, 3)]
    async with run_manager(config) as life:
        await restore_files(life, lab, "sqlite", whole, quiet, last)
        assert list_exports(config.data_dir / "audit") == list_exports(lab.exports.directory)
        manager = life.serving()
        assert (await AuditQuery(manager.cases.requests).verify(LOCAL_ROOT))["whole"]
        archives = create_archives(manager.applications.parts)
        found = await archives.verify()
        assert found["whole"]
        names = [archive["name"] for archive in found["archives"]]
        assert [archive["follows"] for archive in found["archives"]] == ["", *names[:2]]
        entries = [entry async for entry in archives.entries(names[0])]
        assert "secret/first" in {entry["resource"] for entry in entries}
    assert not list(config.data_dir.glob("restoring*"))


async def test_manager_deletes_audit_exports_of_an_unfinished_restore_at_startup(
    lab: BackupLab, config: Config
) -> None:
    export = await lab.trim_audit()
    received, content = ReceivedBackup(config), (await lab.create()).read_bytes()
    for has_seal_file, expected in ((False, []), (True, [config.data_dir / "audit" / export.name])):
        received.add(0, content)
        received.unpack(received.open(lab.founded.unlock_key), "sqlite")
        if has_seal_file:
            config.seal_file.touch()
        async with run_manager(config):
            assert list(config.data_dir.rglob("*.links")) == expected


@pytest.mark.threat("T-139")
@pytest.mark.control("T-139", without="cluster/backup/file.py::decode_export_piece")
async def test_restore_refuses_path_traversal_in_audit_export_name(
    lab: BackupLab, config: Config, monkeypatch: pytest.MonkeyPatch
) -> None:
    """File names in a backup cannot be trusted, because anyone with the backup's key can forge a
    backup.
    """
    await lab.trim_audit()
    write = backup_file.BackupWriter.export

    def write_elsewhere(writer: backup_file.BackupWriter, piece: backup_file.ExportPiece) -> bytes:
        return write(writer, backup_file.ExportPiece("../planted", 0.0, piece.content))

    monkeypatch.setattr(backup_file.BackupWriter, "export", write_elsewhere)
    async with run_manager(config) as life:
        with pytest.raises(IntegrityError):
            await restore_files(life, lab, "sqlite", await lab.create())
        assert list(config.data_dir.iterdir()) == []
        unchecked = backup_file.ExportPiece("../planted", 0.0, b"")
        monkeypatch.setattr(reading, "decode_export_piece", lambda _part: unchecked)
        await restore_files(life, lab, "sqlite", await lab.create())
        assert (config.data_dir / "planted").exists()


@pytest.mark.parametrize("engine", ["sqlite", "etcd"])
async def test_restore_succeeds_with_the_disk_space_that_its_error_message_asked_for(
    lab: BackupLab, config: Config, tmp_path: Path, engine: str
) -> None:
    for number in range(3):
        await lab.add_secret(f"large-{number}", bytes(400_000))
    whole = await lab.create("whole")
    await lab.add_secret("db", b"in the increment")
    paths = whole, await lab.create_increment(whole, "increment")
    with unmount_afterwards(tmp_path / "mounts") as mounts:
        disk = mount_filesystem(mounts / "data", "tmpfs", "size=4m,mode=0700")
        etcd = require_etcd() if engine == "etcd" else None
        async with run_manager(replace(config, data_dir=disk, etcd=etcd)) as life:
            with pytest.raises(StorageFull, match="and 4 MiB are free") as refusal:
                await restore_files(life, lab, engine, *paths)
            assert life.state == State.EMPTY
            assert list(disk.iterdir()) == []
            resize_disk(disk, int(re.findall(r"needs (\d+) MiB", refusal.value.message)[0]))
            await restore_files(life, lab, engine, *paths)
            assert read_values(life)["db"] == b"in the increment"


async def test_disk_that_fills_during_the_restore_leaves_the_manager_empty(
    lab: BackupLab, config: Config, tmp_path: Path
) -> None:
    await lab.add_secret("db", bytes(400_000))
    await lab.trim_audit()
    path = await lab.create()
    key = lab.founded.unlock_key.text().reveal().decode()
    with unmount_afterwards(tmp_path / "mounts") as mounts:
        disk = mount_filesystem(mounts / "data", "tmpfs", "size=12m,mode=0700")
        other = disk / "other"

        async def restore_until_full(life: Lifecycle, full_at: str) -> None:
            def fill_disk(step: object) -> None:
                if str(step).startswith(full_at) and not other.exists():
                    status = os.statvfs(disk)
                    other.write_bytes(bytes(status.f_bavail * status.f_frsize))

            await life.receive_backup(0, path.read_bytes())
            await life._restore(build_request(unlock_key=key), fill_disk)

        async with run_manager(replace(config, data_dir=disk)) as life:
            for step in ("starting the engine", "comparing"):
                with pytest.raises(StorageFull, match=r"needs 10 MiB .* nothing was restored"):
                    await restore_until_full(life, step)
                other.unlink()
                assert life.state == State.EMPTY
                assert list(disk.iterdir()) == []
            await restore_files(life, lab, "sqlite", path)
            assert len(read_values(life)["db"]) == 400_000
