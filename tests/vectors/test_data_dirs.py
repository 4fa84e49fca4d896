"""Tests that the current code decrypts every record in each release's saved data directory.

These samples are kept for ever. `make_data_dir` creates the sample for a new release.
"""

from pathlib import Path

import pytest

from strongroom.cluster.protocol.ids import SecretId, VersionNumber
from strongroom.cluster.store.start_check import summarize_chains
from tests.harness.release.releases import RELEASED
from tests.vectors.data_dirs import VERSIONS, load_known_contents, unpack_data_dir
from tests.vectors.make_data_dir import count_records, open_stopped_store


def test_every_release_has_a_sample_data_directory_for_compatibility_tests() -> None:
    assert {load_known_contents(name)["version"] for name in VERSIONS} >= {
        release.name for release in RELEASED
    }


@pytest.mark.parametrize("version", VERSIONS)
async def test_data_directory_written_by_each_past_release_still_decrypts(
    tmp_path: Path, version: str
) -> None:
    known = load_known_contents(version)
    unpack_data_dir(version, tmp_path / "data")
    async with open_stopped_store(tmp_path, known["unlock_key"]) as store:
        found = count_records(store)
        assert {kind: found[kind] for kind in known["records"]} == known["records"]
        assert store.view.faults == ()
        assert (await summarize_chains(store)).wrong == []
        opened = {
            stored.record.name: [
                store.open_value(SecretId(stored.record.id), VersionNumber(stored_version.number))
                .reveal()
                .hex()
                for stored_version in stored.record.versions
            ]
            for stored in store.view.secrets.values()
        }
        assert opened == known["values"]
