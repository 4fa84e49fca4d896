"""Tests that the current code reads the saved clusters whole.

Those on etcd need a server, so `tests/processes/release/test_saved_clusters.py` reads them.
"""

import pytest

from strongroom.cluster.control.rules.rights import waiting_rights
from strongroom.cluster.protocol.store_format import NEWEST_FORMAT
from tests.vectors.saved_clusters import list_clusters, load_cluster
from tests.vectors.stores import (
    assert_intact,
    assert_store_is_as_saved,
    read_values,
    restore_backup,
    run_manager,
)


@pytest.mark.parametrize("saved", list_clusters(engine="sqlite"), ids=str)
async def test_saved_store_still_decrypts(saved, tmp_path):
    await assert_store_is_as_saved(saved, tmp_path)


def list_team_and_key_rights(manager):
    rights = waiting_rights.list_all(manager.serving().store.view)
    return [right["id"] for right in rights if right["kind"] != "operator"]


@pytest.mark.threat("T-136")
@pytest.mark.parametrize("saved", list_clusters("rights_*"), ids=str)
async def test_rights_that_waited_under_an_earlier_release_still_wait(saved, tmp_path):
    waiting = saved.unpack(tmp_path)["output"]["backup rights ls"]
    async with run_manager(tmp_path / "m1", saved.saved_at, saved.unlock_key) as manager:
        assert manager.serving().store.view.format == NEWEST_FORMAT
        assert list_team_and_key_rights(manager) == [right["id"] for right in waiting]
        await assert_intact(manager.serving().store)


@pytest.mark.threat("T-136")
@pytest.mark.parametrize("backup", ["first.backup", "parked.backup"])
async def test_rights_wait_after_the_restore_of_a_backup_with_store_format_2(backup, tmp_path):
    """The rights are in force in the first backup, and already parked in the second."""
    saved = load_cluster("rights_v0_9_0_parked")
    waiting = saved.unpack(tmp_path)["output"]["backup rights ls"]
    async with run_manager(tmp_path / "m2", saved.saved_at) as manager:
        await restore_backup(manager, [tmp_path / "admin" / backup], saved.unlock_key)
        assert list_team_and_key_rights(manager) == [right["id"] for right in waiting]
        await assert_intact(manager.serving().store)


async def test_incremental_backup_of_0_2_0_restores_identical_values(tmp_path):
    saved = load_cluster("story_v0_2_0")
    values = saved.unpack(tmp_path)["values"]
    files = [tmp_path / "admin/full.backup", tmp_path / "admin/increment.backup"]
    async with run_manager(tmp_path / "m2", saved.saved_at) as manager:
        await restore_backup(manager, files, saved.unlock_key)
        # The backups were written before this secret was created.
        assert read_values(manager.serving().store) | {"binary": values["binary"]} == values
        await assert_intact(manager.serving().store)
