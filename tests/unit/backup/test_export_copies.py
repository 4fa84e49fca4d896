"""A backup includes the audit log files that other managers exported, or reports that some are
missing.
"""

import os
from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest

from strongroom.cluster.backup.audit_exports import list_exports
from strongroom.cluster.backup.reading import read_cover
from strongroom.cluster.protocol.errors import PermissionDenied
from strongroom.cluster.store.records.cluster import ManagerRecord, ManagerState
from strongroom.cluster.store.steps import Create, Write
from tests.unit.backup.lab import ADA, BackupLab, verify_backup
from tests.unit.cli.canned import Canned, admin_manager


@pytest.fixture
def other(tmp_path: Path) -> Iterator[Canned]:
    with admin_manager(tmp_path / "m2") as canned:
        yield canned


async def trim_on_other_manager(lab: BackupLab, other: Canned, *modified_at: float) -> list[Path]:
    """Add the fake manager `other` to the cluster, and simulate that it has moved old audit records
    from the store into files on its own disk. Create one file for each modification time in
    `modified_at`, and return their paths.
    """
    manager = ManagerRecord(
        id="m2", name="m2", state=ManagerState.ACTIVE, api_address=f"unix:{other.endpoint}",
        join_address="", joined_at=0.0,
    )  # fmt: skip
    await lab.founded.store.commit(Write((Create(manager),)))
    for at in modified_at:
        os.utime(await lab.trim_audit(), (at, at))
    elsewhere = lab.exports.directory.rename(lab.directory / "elsewhere")
    return sorted(elsewhere.iterdir())


def serve_exports(other: Canned, paths: list[Path]) -> None:
    listed = msgspec.to_builtins(list_exports(paths[0].parent))
    other.on("GET /v1/audit-exports", (200, {"exports": listed}))
    for path in paths:
        other.on(f"GET /v1/audit-exports/{path.name}", (200, path.read_bytes()))


async def test_incremental_backup_includes_audit_logs_that_the_full_backup_could_not_fetch(
    lab: BackupLab, other: Canned
) -> None:
    paths = await trim_on_other_manager(lab, other, 1e9, 1.1e9)
    other.on("GET /v1/audit-exports", (503, {}))
    whole = await lab.create("whole")
    head = read_cover(whole).head
    assert head.exports == 0
    assert head.exported == 0
    assert head.trimmed == 2
    serve_exports(other, paths)
    increment = await lab.create_increment(whole, "increment")
    assert read_cover(increment).head.exported == 2
    assert verify_backup(whole, lab.founded.unlock_key, increment).exports == {
        path.name for path in paths
    }
    assert list_exports(lab.exports.directory) == list_exports(paths[0].parent)
    other.on("GET /v1/audit-exports", (503, {}))
    assert read_cover(await lab.create()).head.exports == 2, "the copies outlive that manager"


async def test_damaged_and_expired_audit_exports_are_not_copied_into_a_backup(
    lab: BackupLab, other: Canned
):
    expired, damaged, intact = await trim_on_other_manager(lab, other, 1e9, 1.1e9, 1.1e9)
    serve_exports(other, [expired, damaged, intact])
    other.on(f"GET /v1/audit-exports/{damaged.name}", (200, damaged.read_bytes()[:-1]))
    lab.exports.keep_s = 86_400.0
    await lab.exports.catch_up()
    assert [path.name for path in lab.exports.directory.iterdir()] == [intact.name]


@pytest.mark.threat("T-139")
async def test_only_managers_can_fetch_audit_exports(lab: BackupLab) -> None:
    export = await lab.trim_audit()
    parts = await lab.exports.read_for(lab.founded.cases.own, export.name)
    assert b"".join([part async for part in parts]) == export.read_bytes()
    with pytest.raises(PermissionDenied):
        await lab.exports.read_for(ADA, export.name)
