"""What was exported from the audit: verified, read by local root, removed by age, all on record."""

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
from tests.harness.components.stores import StoreLab
from tests.unit.control.lab import AUDITOR, MANAGER, ControlLab
from tests.unit.features.audit_reports.reading import DAY_S, Archive


@pytest.fixture
def archive(lab: ControlLab, stores: StoreLab, tmp_path: Path) -> Archive:
    return Archive(lab, stores, tmp_path)


async def test_each_file_is_whole_and_follows_the_one_before(archive: Archive) -> None:
    paths = [await archive.export(name) for name in ("a", "b", "c")]
    verdicts = await archive.verdicts()
    assert list(verdicts) == [path.name for path in paths]
    assert {one["verdict"] for one in verdicts.values()} == {"whole"}
    assert [one["number"] for one in verdicts.values()] == [1, 2, 3]
    assert [one["follows"] for one in verdicts.values()] == ["", paths[0].name, paths[1].name]


async def test_files_stay_whole_in_another_engine(archive: Archive) -> None:
    """Revisions start again there, and the checkpoint's with them."""
    path = await archive.export("a")
    (checkpoint,) = (one.record for one in archive.lab.view.audit_checkpoints.values())
    await archive.lab.write(msgspec.structs.replace(checkpoint, revision=0))
    assert (await archive.verdicts())[path.name]["verdict"] == "whole"


async def test_file_whose_neighbour_lies_elsewhere_is_whole_by_itself(archive: Archive) -> None:
    paths = [await archive.export(name) for name in ("a", "b", "c")]
    paths[1].unlink()
    verdicts = await archive.verdicts()
    assert {one["verdict"] for one in verdicts.values()} == {"whole"}
    assert verdicts[paths[2].name]["follows"] == ""


@pytest.mark.threat("T-43")
@pytest.mark.parametrize("damage", ["flipped", "cut", "exchanged", "missing"])
async def test_changed_file_is_named(archive: Archive, damage: str) -> None:
    """Before the damage every file is whole; `exchanged` puts an older file in the newest's
    place."""
    old, newest = [await archive.export(name) for name in ("a", "b")]
    assert {one["verdict"] for one in (await archive.verdicts()).values()} == {"whole"}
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
    verdicts = await archive.verdicts()
    assert {name: one["verdict"] for name, one in verdicts.items()} == {
        old.name: "whole",
        newest.name: "broken",
    }


async def test_entries_of_a_file_are_read_and_the_reading_is_on_record(
    lab: ControlLab, archive: Archive
) -> None:
    path = await archive.export("db")
    found = [entry async for entry in archive.archives.entries(path.name)]
    assert "secret/db" in {entry["resource"] for entry in found}
    assert "CANARY" not in repr(found)
    answer = await AuditQuery(lab.requests).read(AUDITOR, AuditFilter(caller="local-root"))
    (entry,) = cast("list[dict[str, Any]]", answer["entries"])
    assert entry["action"] == "audit.read"
    assert entry["detail"] == f"export {path.name}"


@pytest.mark.control("T-43", without="cluster/store/audit_export.py::verify_archive")
async def test_older_file_passes_for_the_newest_without_the_checkpoint(
    archive: Archive, stores: StoreLab
) -> None:
    old, newest = [await archive.export(name) for name in ("a", "b")]
    newest.write_bytes(old.read_bytes())
    assert (await archive.verdicts())[newest.name]["verdict"] == "broken"
    judged = verify_archive(archive.directory, stores.root_key, None, MANAGER)
    assert {one.name: one.wrong for one in judged} == {old.name: "", newest.name: ""}


@pytest.mark.threat("T-43")
async def test_reading_stops_where_a_file_is_not_whole(archive: Archive) -> None:
    path = await archive.export("db")
    path.write_bytes(path.read_bytes()[:-1])
    with pytest.raises(AuditChainBroken):
        [entry async for entry in archive.archives.entries(path.name)]


@pytest.mark.parametrize("name", ["../seal", "x.links", ""])
async def test_only_an_export_file_is_read(archive: Archive, name: str) -> None:
    await archive.export("db")
    with pytest.raises(InvalidRequest):
        [entry async for entry in archive.archives.entries(name)]


async def test_old_files_go_and_it_is_on_record(lab: ControlLab, archive: Archive) -> None:
    old, kept, newest = [await archive.export(name) for name in ("a", "b", "c")]
    for path, age_days in ((old, 31), (kept, 29), (newest, 0)):
        at = 1_000 * DAY_S - age_days * DAY_S
        os.utime(path, (at, at))
    lab.clock.advance(10_000 * DAY_S)
    assert await archive.expiry.expire() == [old.name]
    assert not old.exists()
    assert kept.exists()
    assert newest.exists()
    answer = await AuditQuery(lab.requests).read(AUDITOR, AuditFilter(action="audit.expire"))
    (entry,) = cast("list[dict[str, Any]]", answer["entries"])
    assert entry["detail"] == old.name
    assert await archive.expiry.expire() == []
