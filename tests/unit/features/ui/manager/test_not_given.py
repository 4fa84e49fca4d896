"""Tests the topology view's list of secrets that were never delivered to a node."""

import pytest
from msgspec.structs import replace

from strongroom.cluster.control.policy import Role
from strongroom.cluster.features.ui.manager import topology
from strongroom.cluster.protocol.errors import PermissionDenied
from strongroom.cluster.store.records.members import LostVersion
from tests.unit.control.lab import build_operator
from tests.unit.control.operations.deliveries import deliver, lab
from tests.unit.features.ui.manager.views import mark_restored, read_topology

__all__ = ["lab"]  # a fixture


def read_undelivered(lab, secret=""):
    return read_topology(lab, not_given=True, secret=secret)["nodes"][0]["not_given"]


async def test_truncated_list_of_undelivered_secrets_starts_with_the_secret_the_user_selected(
    lab, monkeypatch
):
    await deliver(lab, await lab.deploy_service("a"))
    for name in "bcdefg":
        await lab.create_secret(name)
    assert read_undelivered(lab, "a") == {"names": [*"bcde"], "found": 6, "incomplete": False}
    assert read_undelivered(lab, "g")["names"] == [*"gbcd"]
    monkeypatch.setattr(topology, "DETAILED", 0)
    assert read_topology(lab, not_given=True)["not_given"]["found"] == 6
    assert [
        read_topology(lab, not_given=True, secret=name)["chosen_not_given"] for name in "ag"
    ] == [0, 1]


async def test_secret_that_a_node_once_had_is_not_listed_as_never_delivered(lab):
    node_id = await lab.deploy_service("taken")
    await deliver(lab, node_id)
    await lab.remove_service("red")
    await lab.create_secret("lost")
    assert read_undelivered(lab)["names"] == ["lost"]
    await mark_restored(lab)
    lost = LostVersion(lab.view.secret_by_name("lost").record.id, 1, "lost")
    await lab.write(replace(lab.view.node_statuses[node_id].record, lost=(lost,)))
    assert read_undelivered(lab) == {"names": [], "found": 0, "incomplete": True}


@pytest.mark.parametrize("role", sorted(set(Role) - {Role.ADMIN, Role.AUDITOR}))
async def test_only_admins_and_auditors_may_list_undelivered_secrets(lab, role):
    with pytest.raises(PermissionDenied):
        topology.TopologyReader(lab.requests).read(build_operator("eve", role), not_given=True)
