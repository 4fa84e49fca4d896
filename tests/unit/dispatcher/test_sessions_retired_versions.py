"""After a rotation, a node can fetch a secret's old version only until it is marked retired."""

import pytest

from strongroom.cluster.protocol.api.secrets import Prune
from strongroom.cluster.protocol.errors import PermissionDenied, VersionNotFound
from strongroom.cluster.protocol.ids import VersionNumber
from tests.unit.dispatcher.deliveries import issue_secret, rotate_with_overlap
from tests.unit.dispatcher.lab import DispatchLab


@pytest.mark.threat("T-39")
async def test_node_can_fetch_an_old_secret_version_only_until_it_is_retired(lab: DispatchLab):
    """After a rotation, the old version stays valid for a while and is then retired. Its value
    remains stored for a rollback, but even a node that had it before must no longer get it.
    """
    node_id, secret_id = await rotate_with_overlap(lab)
    assert await issue_secret(lab, node_id, "red", "db.previous") == (1, b"db")
    lab.clock.advance(60)
    await lab.run_rounds(lab.duty())
    with pytest.raises(PermissionDenied):
        await issue_secret(lab, node_id, "red", "db.previous")
    assert await issue_secret(lab, node_id, "red", "db") == (2, b"new")
    assert lab.store.open_value(secret_id, VersionNumber(1)).reveal() == b"db"


@pytest.mark.threat("T-39")
async def test_pruning_deletes_the_value_of_a_retired_secret_version(lab: DispatchLab) -> None:
    node_id, secret_id = await rotate_with_overlap(lab)
    lab.clock.advance(60)
    await lab.run_rounds(lab.duty())
    assert lab.store.open_value(secret_id, VersionNumber(1)).reveal() == b"db"
    await lab.versions.prune(lab.context(), "db", Prune(keep=0))
    with pytest.raises(VersionNotFound):
        lab.store.open_value(secret_id, VersionNumber(1))
    assert lab.receipt(node_id, "db") is None, "it was never issued here"
