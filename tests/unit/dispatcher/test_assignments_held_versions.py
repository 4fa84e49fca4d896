"""A node cannot get a new version, by push or on request, before the rollout reaches it."""

import pytest

from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.api.service_specs import UpdateDraft
from strongroom.cluster.protocol.ids import NodeId, VersionNumber
from tests.unit.control.rollout_lab import Fleet
from tests.unit.dispatcher.deliveries import issue_secret
from tests.unit.dispatcher.lab import DispatchLab

pytestmark = pytest.mark.threat("T-41")


def get_issued_versions(lab: DispatchLab, node: NodeId) -> set[VersionNumber]:
    """Return the numbers of the secret versions that are recorded as sent to the node."""
    return {stored.record.version for stored in lab.view.receipts_of_node(node)}


async def test_rotation_without_update_policy_reaches_all_nodes(lab: DispatchLab) -> None:
    fleet = Fleet(lab)
    await fleet.set_up(UpdateDraft())
    await fleet.rotate()
    for node in fleet.nodes:
        async with lab.connect_agent(node) as agent:
            values = await agent.link.next(wire.Values)
        assert [value.version for value in values.values] == [2]


async def test_only_the_canary_node_gets_the_new_version(lab: DispatchLab) -> None:
    """A canary node tries a rotated secret before the other nodes. Until the rollout reaches them,
    they must get the old version, even if they reconnect or request the secret directly.
    """
    fleet = Fleet(lab)
    await fleet.set_up()
    early = fleet.nodes[0]
    async with lab.connect_agent(early) as agent:
        await agent.acknowledge(await agent.link.next(wire.Snapshot))
        rollout = await fleet.rotate()
        canary = fleet.find_canary()
        waiting = [node for node in fleet.nodes if node != canary]
        for node in waiting:
            async with lab.connect_agent(node) as other:
                manifest = await other.link.next(wire.Snapshot)
            assert [
                file.version for assignment in manifest.services for file in assignment.files
            ] == [1]
            assert await issue_secret(lab, node, "app", "db") == (1, b"value")
            assert get_issued_versions(lab, node) == {1}
        assert await issue_secret(lab, canary, "app", "db") == (2, b"next")
        while fleet.rollout(rollout).finished_at is None:
            await fleet.report()
        if early != canary:
            delta = await agent.link.next(wire.Delta)
            assert [file.version for assignment in delta.changed for file in assignment.files] == [
                2
            ]


async def test_version_of_a_rolled_back_rollout_is_no_longer_delivered(lab: DispatchLab) -> None:
    fleet = Fleet(lab)
    await fleet.set_up()
    await fleet.rotate()
    canary = fleet.find_canary()
    await lab.report_mounted("app", canary, {"db": 1}, error="refused")
    await fleet.run_placement()
    for node in fleet.nodes:
        assert await issue_secret(lab, node, "app", "db") == (1, b"value")
    assert 2 not in get_issued_versions(lab, canary)


async def test_connected_node_gets_the_new_version_when_the_rollout_reaches_it(
    lab: DispatchLab,
) -> None:
    """When a staged rollout advances to a node, only the rollout's record changes in the store. If
    the manager watched only secrets and services, it would not send that node the new version.
    """
    fleet = Fleet(lab)
    await fleet.set_up()
    await fleet.rotate()
    canary = fleet.find_canary()
    waiting = next(node for node in fleet.nodes if node != canary)
    async with lab.connect_agent(waiting) as agent:
        await agent.acknowledge(await agent.link.next(wire.Snapshot))
        others = [node for node in fleet.nodes if node != waiting]
        while fleet.get_assigned_version(waiting) == 1:
            await fleet.report(*others)
        values = await agent.link.next(wire.Values)
    assert [value.version for value in values.values] == [2]


async def test_nodes_get_the_old_spec_until_the_rollout_reaches_them(lab: DispatchLab) -> None:
    fleet = Fleet(lab)
    await fleet.set_up()
    await lab.create_secret("further", b"further")
    draft = fleet.draft("db", "further")
    await lab.services.update(lab.context(), "app", draft)
    await fleet.run_placement()
    shown = {}
    for node in fleet.nodes:
        async with lab.connect_agent(node) as agent:
            (service,) = (await agent.link.next(wire.Snapshot)).services
        shown[node] = service.spec_number, sorted(file.name for file in service.files)
    assert sorted(shown.values()) == [(1, ["db"]), (1, ["db"]), (2, ["db", "further"])]
