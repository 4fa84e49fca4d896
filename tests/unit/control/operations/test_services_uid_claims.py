"""Tests which service keeps a uid that two services want, on a node and in the cluster."""

import msgspec
import pytest

from strongroom.cluster.protocol.errors import Conflict
from strongroom.cluster.protocol.ids import NodeId
from strongroom.cluster.store.records.members import NodeState
from tests.unit.control.lab import AUDITOR, DEPLOYER, ControlLab, build_service_draft


@pytest.mark.threat("T-64")
async def test_service_keeps_its_node_when_another_service_switches_to_the_same_uid(
    lab: ControlLab,
):
    await lab.join("n1")
    duty = lab.duty()
    await lab.create_service("old", uid=21_001, is_global=True)
    lab.clock.advance(60)
    await lab.create_service("holder", uid=21_002, is_global=True)
    await lab.run_rounds(duty)
    assert lab.get_placed_nodes("holder") == {"n1"}
    lab.clock.advance(60)
    await lab.services.update(
        lab.context(), "old", build_service_draft("old", uid=21_002, is_global=True)
    )
    await lab.run_rounds(duty)
    assert lab.get_placed_nodes("old") == set()
    assert lab.get_placed_nodes("holder") == {"n1"}
    (ended,) = lab.services.list_tasks(AUDITOR, "old")["ended"]
    assert ended["reason"] == "another service has its uid on this node"
    assert "uid" in str(lab.services.inspect(AUDITOR, "old")["waiting"])
    assert lab.services.inspect(AUDITOR, "holder")["waiting"] == ""


@pytest.fixture
async def shared(lab: ControlLab) -> ControlLab:
    """A test cluster in which a service of team blue uses uid 21001 and gid 21002. Team red has a
    deployer, who can try to take those ids.
    """
    await lab.join("n1")
    await lab.create_service("blue", uid=21_001, gid=21_002, labels={"team": "blue"})
    return lab


@pytest.mark.threat("T-64")
@pytest.mark.parametrize("ids", [{"uid": 21_001}, {"uid": 21_009, "gid": 21_002}])
async def test_uid_or_gid_of_another_teams_service_is_refused(
    shared: ControlLab, ids: dict[str, int]
) -> None:
    mine = {"labels": {"team": "red"}}
    with pytest.raises(Conflict, match=r"is taken; omit --.id") as refused:
        await shared.services.create(
            shared.context(DEPLOYER), build_service_draft("red", **mine, **ids)
        )
    assert "blue" not in refused.value.message
    free = build_service_draft("red", uid=None, **mine)
    await shared.services.create(shared.context(DEPLOYER), free)
    with pytest.raises(Conflict, match="is taken"):
        await shared.services.update(
            shared.context(DEPLOYER), "red", build_service_draft("red", **mine, **ids)
        )
    await shared.services.update(shared.context(DEPLOYER), "red", free)


async def test_another_team_cannot_take_a_uid_that_a_service_needs_for_rollback(shared: ControlLab):
    moved = build_service_draft("blue", uid=21_003, gid=21_003, labels={"team": "blue"})
    await shared.services.update(shared.context(), "blue", moved)
    taking = build_service_draft("red", uid=21_001, labels={"team": "red"})
    with pytest.raises(Conflict, match="is taken"):
        await shared.services.create(shared.context(DEPLOYER), taking)
    await shared.services.rollback(shared.context(), "blue")


async def test_admin_may_give_two_services_the_same_uid(shared: ControlLab) -> None:
    await shared.create_service("green", uid=21_001)
    await shared.services.update(
        shared.context(), "green", build_service_draft("green", uid=21_001)
    )


async def test_service_from_release_0_1_0_keeps_the_shared_default_uid(shared: ControlLab) -> None:
    for name, team in (("red", "red"), ("old", "blue")):
        stored = await shared.create_service(name, labels={"team": team})
        spec = msgspec.structs.replace(stored.record.spec, uid=65_534, gid=65_534)
        await shared.write(msgspec.structs.replace(stored.record, spec=spec))
    draft = build_service_draft("red", uid=65_534, gid=65_534, labels={"team": "red"})
    await shared.services.update(shared.context(DEPLOYER), "red", draft)


async def test_teams_may_share_uids_if_agents_do_not_create_their_own_mounts(shared: ControlLab):
    (node_id,) = shared.view.nodes
    await shared.set_node_state(NodeId(node_id), NodeState.READY, mounts="given")
    taking = build_service_draft("red", uid=21_001, labels={"team": "red"})
    await shared.services.create(shared.context(DEPLOYER), taking)


@pytest.mark.threat("T-64")
async def test_another_team_cannot_take_the_uid_of_a_removed_service_until_its_name_is_freed(
    shared: ControlLab,
):
    """A removed service may have left files on the nodes. If another team's service could take over
    its uid or gid, it could read those files.
    """
    blue, red = {"labels": {"team": "blue"}}, {"labels": {"team": "red"}}
    await shared.services.remove(shared.context(), "blue")
    taking = build_service_draft("red", uid=21_001, **red)
    with pytest.raises(Conflict, match="is taken"):
        await shared.services.create(shared.context(DEPLOYER), taking)
    await shared.services.create(
        shared.context(), build_service_draft("blue", uid=None, gid=None, **blue)
    )
    stored = shared.view.service_by_name("blue")
    assert stored is not None
    assert stored.record.spec.uid == 21_001
    assert stored.record.spec.gid == 21_002
    await shared.services.remove(shared.context(), "blue")
    await shared.services.names.give_up(shared.context(), "blue")
    await shared.services.create(shared.context(DEPLOYER), taking)
