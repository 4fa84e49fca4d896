"""Tests which agents a manager refuses as too old, and what `status` then says."""

import msgspec
import pytest

from strongroom.cluster.dispatcher.presence import DOWN_AFTER_S
from strongroom.cluster.dispatcher.sessions import AgentSession
from strongroom.cluster.manager.reporting.object_findings import agents_too_old, nodes_down
from strongroom.cluster.pki.node_envelope import NodeKeys
from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.errors import SessionExpired
from strongroom.cluster.protocol.finding_codes import Code
from strongroom.cluster.store.records.members import NodeState
from tests.unit.control.lab import ADMIN, DEPLOYER
from tests.unit.dispatcher.lab import DispatchLab, build_hello

OF_0_3_0 = ("parts", "inventory")
OF_0_4_0 = (*OF_0_3_0, "use", "majority")


def connect(lab, node_id, capabilities=OF_0_3_0, version="0.3.0"):
    keys = NodeKeys.generate(node_id).public_keys()
    hello = build_hello(envelope_keys=keys, capabilities=capabilities, agent_version=version)
    return lab.connect_agent(node_id, hello=hello)


async def be_refused(lab, node_id, **announced):
    async with connect(lab, node_id, **announced) as agent:
        first = await agent.link.next(wire.Refusal | wire.Welcome)
        assert isinstance(first, wire.Refusal)
        with pytest.raises(SessionExpired):
            await agent.wait_until_ended()
        assert agent.link.sent == [first]


def list_findings(lab, principal=ADMIN):
    return [*nodes_down(lab.view, principal, lab.clock.now()), *agents_too_old(lab.view, principal)]


async def start_other_manager(lab, stores):
    return DispatchLab(stores, await stores.open("m2", "b2", keyring=lab.store.keyring), "m2")


@pytest.mark.threat("T-62")
@pytest.mark.control("T-62", without="cluster/dispatcher/sessions.py::_require_supported")
@pytest.mark.parametrize("capabilities", [(), OF_0_3_0])
async def test_agent_that_is_too_old_gets_no_secret(lab, monkeypatch, capabilities):
    async def accept_any(*_):
        pass

    node_id = await lab.deploy_service("db")
    await be_refused(lab, node_id, capabilities=capabilities)
    assert lab.receipt(node_id, "db") is None
    monkeypatch.setattr(AgentSession, "_require_supported", accept_any)
    async with connect(lab, node_id, capabilities) as agent:
        await agent.link.next(wire.Values)
    assert lab.receipt(node_id, "db") is not None


async def test_agent_of_0_4_0_is_served_and_told_what_it_needs_for_its_reports(lab):
    async with connect(lab, await lab.deploy_service("db"), OF_0_4_0, "0.4.0") as agent:
        welcome = await agent.link.next(wire.Welcome)
        await agent.link.next(wire.Values)
    assert welcome.on_change_results
    needed = {"parts", "engine-reports", "use", "majority", "notices", "last-good"}
    assert needed <= set(welcome.capabilities)


def test_hello_announces_what_a_manager_of_0_9_0_needs():
    hello = msgspec.msgpack.decode(wire.encode(build_hello()))
    assert hello["knows_ids"] is hello["renders"] is hello["renews_early"] is True
    words = "systemd dotenv properties xml toml field base64 base64-decode"
    words += " postgresql-user postgresql-password"
    needed = {*OF_0_4_0, *(f"template:{word}" for word in words.split())}
    assert needed <= set(hello["capabilities"])
    assert msgspec.msgpack.decode(wire.encode(wire.Held(())))["names"] == {}


@pytest.mark.parametrize("has_connected", [False, True])
async def test_every_manager_names_a_refused_agent_until_it_is_upgraded(lab, stores, has_connected):
    node_id = await lab.join("n1", ready=has_connected)
    await be_refused(lab, node_id)
    await lab.presence._mark_silent_nodes_down()
    lab.clock.advance(DOWN_AFTER_S)
    await lab.presence._mark_silent_nodes_down()
    assert lab.view.node_statuses[node_id].record.state is NodeState.DOWN

    (finding,) = list_findings(await start_other_manager(lab, stores))
    assert finding["code"] == Code.NODE_AGENT_TOO_OLD
    assert finding["objects"] == [{"kind": "node", "name": "n1"}]
    assert "0.3.0" in finding["problem"]
    assert lab.nodes.inspect(ADMIN, "n1")["agent_version"] == "0.3.0"
    assert "n1" not in str(list_findings(lab, DEPLOYER))

    async with lab.connect_agent(node_id) as agent:
        await agent.link.next(wire.Snapshot)
        assert list_findings(lab) == []


async def test_retries_of_a_refused_agent_write_nothing(lab):
    node_id = await lab.join("n1")
    await be_refused(lab, node_id)
    revision = await lab.store.barrier()
    lab.clock.advance(60)
    await be_refused(lab, node_id)
    assert await lab.store.barrier() == revision


async def test_late_attempt_of_an_old_agent_does_not_mark_a_connected_node(lab, stores):
    node_id = await lab.join("n1")
    async with lab.connect_agent(node_id) as agent:
        await agent.link.next(wire.Snapshot)
        for manager in (lab, await start_other_manager(lab, stores)):
            await be_refused(manager, node_id)
            assert list_findings(manager) == []


async def test_removed_node_is_no_longer_named(lab):
    node_id = await lab.join("n1")
    await be_refused(lab, node_id)
    await lab.evict(node_id)
    assert list_findings(lab) == []
