"""Tests verifying, reading and expiring audit archives, and that each read is audited."""

import os
from pathlib import Path
from typing import Any, cast

import msgspec
import pytest

from strongroom.cluster.features.audit_reports.operations import (
    AuditFilter,
    AuditQuery,
)
from strongroom.cluster.protocol.errors import AuditChainBroken, InvalidRequest
from strongroom.cluster.store.audit_export import verify_archive
from tests.harness.components.stores import StoreFixture
from tests.unit.control.lab import AUDITOR, MANAGER, ControlLab
from tests.unit.features.audit_reports.reading import DAY_S, Archive


@pytest.fixture
def archive(lab: ControlLab, stores: StoreFixture, tmp_path: Path) -> Archive:
    return Archive(lab, stores, tmp_path)


async def test_each_audit_archive_verifies_and_refers_to_the_previous_archive(archive: Archive):
    paths = [await archive.export(name) for name in ("a", "b", "c")]
    verdicts = await archive.verify_files()
    assert list(verdicts) == [path.name for path in paths]
    assert {report["verdict"] for report in verdicts.values()} == {"whole"}
    assert [report["number"] for report in verdicts.values()] == [1, 2, 3]
    assert [report["follows"] for report in verdicts.values()] == ["", paths[0].name, paths[1].name]


async def test_audit_archive_still_verifies_after_migration_to_another_storage_engine(
    archive: Archive,
):
    """A new storage engine restarts revision numbers, so verification must not rely on them."""
    path = await archive.export("a")
    (checkpoint,) = (stored.record for stored in archive.lab.view.audit_checkpoints.values())
    await archive.lab.write(msgspec.structs.replace(checkpoint, revision=0))
    assert (await archive.verify_files())[path.name]["verdict"] == "whole"


async def test_archive_verifies_although_its_predecessor_is_missing(archive: Archive) -> None:
    paths = [await archive.export(name) for name in ("a", "b", "c")]
    paths[1].unlink()
    verdicts = await archive.verify_files()
    assert {report["verdict"] for report in verdicts.values()} == {"whole"}
    assert verdicts[paths[2].name]["follows"] == ""


@pytest.mark.threat("T-43")
@pytest.mark.parametrize("damage", ["flipped", "cut", "exchanged", "missing"])
async def test_damaged_or_missing_archive_is_reported_as_broken(
    archive: Archive, damage: str
) -> None:
    """Verification must notice an audit archive that was altered, truncated, deleted or replaced
    with a copy of an older archive.
    """
    old, newest = [await archive.export(name) for name in ("a", "b")]
    assert {report["verdict"] for report in (await archive.verify_files()).values()} == {"whole"}
    content = newest.read_bytes()
    middle = len(content) // 2
    match damage:
        case "flipped":
            flipped = bytes([content[middle] ^ 1])
            newest.write_bytes(content[:middle] + flipped + content[middle + 1 :])
        case "cut":
            newest.write_bytes(content[:middle])
        case "exchanged":
            newest.write_bytes(old.read_bytes())
        case _:
            newest.unlink()
    verdicts = await archive.verify_files()
    assert {name: report["verdict"] for name, report in verdicts.items()} == {
        old.name: "whole",
        newest.name: "broken",
    }


async def test_reading_an_archive_returns_its_entries_and_is_audited(
    lab: ControlLab, archive: Archive
) -> None:
    path = await archive.export("db")
    found = [entry async for entry in archive.archives.entries(path.name)]
    assert "secret/db" in {entry["resource"] for entry in found}
    assert "CANARY" not in repr(found)
    response = await AuditQuery(lab.requests).read(AUDITOR, AuditFilter(caller="local-root"))
    (entry,) = cast("list[dict[str, Any]]", response["entries"])
    assert entry["action"] == "audit.read"
    assert entry["detail"] == f"export {path.name}"


@pytest.mark.control("T-43", without="cluster/store/audit_export.py::verify_archive")
async def test_detecting_that_one_audit_archive_was_copied_over_another_requires_a_checkpoint(
    archive: Archive, stores: StoreFixture
) -> None:
    old, newest = [await archive.export(name) for name in ("a", "b")]
    newest.write_bytes(old.read_bytes())
    assert (await archive.verify_files())[newest.name]["verdict"] == "broken"
    judged = verify_archive(archive.directory, stores.root_key, None, MANAGER)
    assert {report.name: report.wrong for report in judged} == {old.name: "", newest.name: ""}


@pytest.mark.threat("T-43")
async def test_reading_a_truncated_archive_raises_audit_chain_broken(archive: Archive) -> None:
    path = await archive.export("db")
    path.write_bytes(path.read_bytes()[:-1])
    with pytest.raises(AuditChainBroken):
        [entry async for entry in archive.archives.entries(path.name)]


@pytest.mark.parametrize("name", ["../seal", "x.links", ""])
async def test_reading_a_path_that_is_not_an_archive_is_refused(
    archive: Archive, name: str
) -> None:
    await archive.export("db")
    with pytest.raises(InvalidRequest):
        [entry async for entry in archive.archives.entries(name)]


async def test_expired_archives_are_deleted_and_the_deletion_is_audited(
    lab: ControlLab, archive: Archive
) -> None:
    old, kept, newest = [await archive.export(name) for name in ("a", "b", "c")]
    for path, age_days in ((old, 31), (kept, 29), (newest, 0)):
        at = 1_000 * DAY_S - age_days * DAY_S
        os.utime(path, (at, at))
    lab.clock.advance(10_000 * DAY_S)
    assert await archive.expiry.expire() == [old.name]
    assert not old.exists()
    assert kept.exists()
    assert newest.exists()
    response = await AuditQuery(lab.requests).read(AUDITOR, AuditFilter(action="audit.expire"))
    (entry,) = cast("list[dict[str, Any]]", response["entries"])
    assert entry["detail"] == old.name
    assert await archive.expiry.expire() == []
