"""Tests that the current code decrypts every record in each release's saved data directory.

These samples are kept for ever. `make_data_dir` creates the sample for a new release.
"""

import re
from pathlib import Path

import pytest

from strongroom.cluster.protocol.store_format import NEWEST_FORMAT
from tests.vectors.agent_dirs import AGENT_DIRS
from tests.vectors.data_dirs import HERE, LATER_S, VERSIONS, load_known_contents, unpack_data_dir
from tests.vectors.saved_clusters import list_clusters
from tests.vectors.stores import (
    assert_intact,
    count_records,
    open_stopped_store,
    read_values,
    run_manager,
)


def test_every_release_in_the_changelog_has_saved_data() -> None:
    changelog = (HERE.parents[1] / "CHANGELOG.md").read_text()
    released = re.findall(r"^## \[(\d+\.\d+\.\d+)\] - \d", changelog, re.MULTILINE)
    assert "0.1.0" in released
    assert {load_known_contents(name)["version"] for name in VERSIONS} >= set(released)
    assert AGENT_DIRS.keys() >= set(released)
    assert released[0] in {saved.version for saved in list_clusters("story_*")}


@pytest.mark.parametrize("version", VERSIONS)
async def test_data_directory_written_by_each_past_release_still_decrypts(
    tmp_path: Path, version: str
) -> None:
    known = load_known_contents(version)
    unpack_data_dir(version, tmp_path / "data")
    async with open_stopped_store(tmp_path, known["unlock_key"]) as store:
        assert count_records(store) == known["records"]
        assert read_values(store) == known["values"]
        await assert_intact(store)


@pytest.mark.parametrize("version", VERSIONS)
async def test_manager_raises_the_data_directory_of_each_past_release_to_the_newest_format(
    tmp_path: Path, version: str
) -> None:
    known = load_known_contents(version)
    unpack_data_dir(version, tmp_path / "data")
    async with run_manager(tmp_path, LATER_S, known["unlock_key"]):
        pass
    async with open_stopped_store(tmp_path, known["unlock_key"]) as store:
        assert store.view.format == NEWEST_FORMAT
        assert 1 not in {stored.record.keep for stored in store.view.secrets.values()}
        assert read_values(store) == known["values"]
        await assert_intact(store)
