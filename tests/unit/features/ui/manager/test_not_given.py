"""What the picture says that a node was not given."""

import pytest
from msgspec.structs import replace

from strongroom.cluster.control.policy import Role
from strongroom.cluster.features.ui.manager import topology
from strongroom.cluster.protocol.errors import PermissionDenied
from strongroom.cluster.store.records.members import LostVersion
from tests.unit.control.lab import operator
from tests.unit.control.operations.deliveries import deliver, lab
from tests.unit.features.ui.manager.views import mark_restored, shown

__all__ = ["lab"]  # a fixture


def not_given(lab, secret=""):
    return shown(lab, not_given=True, secret=secret)["nodes"][0]["not_given"]


async def test_few_are_named_and_the_chosen_one_comes_first(lab, monkeypatch):
    await deliver(lab, await lab.deploy_service("a"))
    for name in "bcdefg":
        await lab.create_secret(name)
    assert not_given(lab, "a") == {"names": [*"bcde"], "found": 6, "incomplete": False}
    assert not_given(lab, "g")["names"] == [*"gbcd"]
    monkeypatch.setattr(topology, "DETAILED", 0)
    assert shown(lab, not_given=True)["not_given"]["found"] == 6
    assert [shown(lab, not_given=True, secret=name)["chosen_not_given"] for name in "ag"] == [0, 1]


async def test_a_secret_that_was_taken_away_or_reported_after_a_restore_was_given(lab):
    node_id = await lab.deploy_service("taken")
    await deliver(lab, node_id)
    await lab.remove_service("red")
    await lab.create_secret("lost")
    assert not_given(lab)["names"] == ["lost"]
    await mark_restored(lab)
    lost = LostVersion(lab.view.secret_by_name("lost").record.id, 1, "lost")
    await lab.write(replace(lab.view.node_statuses[node_id].record, lost=(lost,)))
    assert not_given(lab) == {"names": [], "found": 0, "incomplete": True}


@pytest.mark.parametrize("role", sorted(set(Role) - {Role.ADMIN, Role.AUDITOR}))
async def test_only_those_who_list_all_secrets_see_it(lab, role):
    with pytest.raises(PermissionDenied):
        topology.TopologyReader(lab.requests).read(operator("eve", role), not_given=True)
