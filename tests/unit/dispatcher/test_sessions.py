"""Tests which messages a manager sends in an agent's session, and in which order."""

import asyncio

import pytest

from strongroom.cluster.dispatcher import sessions
from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.errors import (
    NoQuorum,
    PermissionDenied,
    SessionExpired,
    Unavailable,
)
from tests.harness.components.stores import StoreFixture
from tests.unit.dispatcher.lab import DispatchLab, WatchedEngine, build_hello


async def test_manager_sends_a_new_session_a_welcome_then_secret_values_then_a_snapshot(
    lab: DispatchLab,
):
    node_id = await lab.deploy_service("db", "tls")
    async with lab.connect_agent(node_id) as agent:
        await agent.link.next(wire.Snapshot)
        kinds = [type(message) for message in agent.link.sent]
        assert kinds == [wire.Welcome, wire.Values, wire.Snapshot]
        assert set(agent.link.values()) == {b"db", b"tls"}


async def test_welcome_message_lists_the_active_managers(lab: DispatchLab) -> None:
    async with lab.connect_agent(await lab.join("one")) as agent:
        welcome = await agent.link.next(wire.Welcome)
        assert welcome.managers == ("127.0.0.1:7443",)
        assert welcome.join_addresses == ("127.0.0.1:7444",)


async def test_secret_rotation_sends_the_agent_only_the_new_version(lab: DispatchLab) -> None:
    node_id = await lab.deploy_service("db", "tls")
    async with lab.connect_agent(node_id) as agent:
        snapshot = await agent.link.next(wire.Snapshot)
        await agent.acknowledge(snapshot)
        await lab.rotate("db", b"second")
        values = await agent.link.next(wire.Values)
        delta = await agent.link.next(wire.Delta)
    assert [value.version for value in values.values] == [2]
    assert agent.link.open_values(values) == [b"second"]
    assert delta.base == snapshot.revision
    assert delta.revision.number > delta.base.number


async def test_unacknowledged_value_is_sent_again(lab: DispatchLab) -> None:
    """An agent may have refused a secret value that it was sent. So the manager includes the value
    in each update until the agent acknowledges it.
    """
    node_id = await lab.deploy_service("db", "tls")
    async with lab.connect_agent(node_id) as agent:
        await agent.link.next(wire.Snapshot)
        await lab.rotate("db", b"second")
        values = await agent.link.next(wire.Values)
    assert set(agent.link.open_values(values)) == {b"second", b"tls"}


async def test_version_that_the_agent_already_holds_is_not_sent(lab: DispatchLab) -> None:
    node_id = await lab.deploy_service("db", "tls")
    async with lab.connect_agent(node_id, lab.key_of("db")) as agent:
        await agent.link.next(wire.Snapshot)
        assert agent.link.values() == [b"tls"]
    assert lab.receipt(node_id, "db") is not None


@pytest.mark.threat("T-05")
async def test_node_gets_no_secrets_of_services_on_other_nodes(lab: DispatchLab) -> None:
    await lab.deploy_service("db")
    other = await lab.join("other")
    async with lab.connect_agent(other) as agent:
        assert (await agent.link.next(wire.Snapshot)).services == ()
        await lab.rotate("db", b"second")
        await agent.wait_until_processed()
        assert agent.link.values() == []


async def test_secret_is_sent_again_when_a_removed_service_is_recreated(lab: DispatchLab) -> None:
    node_id = await lab.deploy_service("db")
    async with lab.connect_agent(node_id) as agent:
        await agent.acknowledge(await agent.link.next(wire.Snapshot))
        await lab.remove_service("red")
        removal = await agent.link.next(wire.Delta)
        assert len(removal.removed) == 1
        await lab.create_service("red", "db")
        await lab.run_rounds(lab.duty())
        values = await agent.link.next(wire.Values)
    assert agent.link.open_values(values) == [b"db"]


async def test_agent_that_requests_a_resync_gets_a_snapshot_and_only_the_values_it_lacks(
    lab: DispatchLab,
):
    node_id = await lab.deploy_service("db", "tls")
    async with lab.connect_agent(node_id) as agent:
        await agent.acknowledge(await agent.link.next(wire.Snapshot))
        agent.link.send_as_agent(wire.Resync((lab.key_of("tls"),)))
        values = await agent.link.next(wire.Values)
        again = await agent.link.next(wire.Snapshot)
    assert agent.link.open_values(values) == [b"db"]
    assert len(again.services) == 1


async def test_resync_restarts_a_delivery_in_progress(
    lab: DispatchLab, engine: WatchedEngine
) -> None:
    """With a resync request, an agent asks for its complete state again. An update that the manager
    was already preparing may be out of date, so the manager must discard it and read the store
    again.
    """
    node_id = await lab.deploy_service("db")
    barriers = 0
    async with lab.connect_agent(node_id) as agent:
        await agent.acknowledge(await agent.link.next(wire.Snapshot))

        async def resync() -> None:
            nonlocal barriers
            barriers += 1
            if barriers == 1:
                agent.link.send_as_agent(wire.Resync(()))
                for _ in range(10):
                    await asyncio.sleep(0)  # let the session process the resync

        engine.before_barrier = resync
        await lab.rotate("db", b"second")
        await agent.link.next(wire.Snapshot)
        engine.before_barrier = None
    assert not any(isinstance(message, wire.Delta) for message in agent.link.sent)
    assert barriers == 2


async def test_large_values_are_split_over_messages(lab: DispatchLab) -> None:
    names = [f"large-{number}" for number in range(5)]
    node_id = await lab.deploy_service(*names)
    for name in names:
        await lab.rotate(name, b"x" * 500_000)
    async with lab.connect_agent(node_id) as agent:
        await agent.link.next(wire.Snapshot)
    messages = [m for m in agent.link.sent if isinstance(m, wire.Values)]
    assert [len(message.values) for message in messages] == [2, 2, 1]


# --- eviction -----------------------------------------------------------------------------------


@pytest.mark.threat("T-10")
async def test_evicted_node_gets_a_wipe_order_and_no_more_values(lab: DispatchLab) -> None:
    node_id = await lab.deploy_service("db")
    async with lab.connect_agent(node_id) as agent:
        await agent.acknowledge(await agent.link.next(wire.Snapshot))
        count = len(agent.link.values())
        await lab.evict(node_id)
        await agent.link.next(wire.Wipe)
        await lab.rotate("db", b"second")
        agent.link.send_as_agent(wire.Ack(wire.RevisionPair(0, "", 0), ()))
        await agent.wait_until_ended()
    assert len(agent.link.values()) == count
    assert lab.receipt(node_id, "db", 2) is None
    assert lab.presence.connected() == 0


async def test_manager_records_that_an_evicted_node_has_wiped_its_secrets(
    lab: DispatchLab,
):
    node_id = await lab.deploy_service("db", "key")
    async with lab.connect_agent(node_id) as agent:
        await agent.acknowledge(await agent.link.next(wire.Snapshot))
        agent.link.send_as_agent(wire.Ack(wire.RevisionPair(0, "", 0), ()))
        await agent.wait_until_processed()
        receipts = [lab.receipt(node_id, name) for name in ("db", "key")]
        assert [r.dropped_at for r in receipts if r] == [None, None], "it was not told to wipe"
        await lab.evict(node_id)
        await agent.link.next(wire.Wipe)
        agent.link.send_as_agent(wire.Ack(wire.RevisionPair(0, "", 0), ()))
        await agent.wait_until_ended()
    receipts = [lab.receipt(node_id, name) for name in ("db", "key")]
    assert [r.dropped_at for r in receipts if r] == [lab.clock.now_s()] * 2


async def test_late_ack_of_a_delivery_does_not_count_as_confirming_that_secrets_were_wiped(
    lab: DispatchLab, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The manager tells an evicted agent to wipe its secrets, and waits for confirmation. If it
    mistook a delayed acknowledgement of an earlier delivery for that confirmation, it would
    disconnect too early.
    """
    monkeypatch.setattr(sessions, "WIPE_TIMEOUT_S", 2.0)
    node_id = await lab.deploy_service("db")
    async with lab.connect_agent(node_id) as agent:
        snapshot = await agent.link.next(wire.Snapshot)
        await lab.evict(node_id)
        await agent.link.next(wire.Wipe)
        service = snapshot.services[0].service_id
        agent.link.send_as_agent(wire.Ack(snapshot.revision, (wire.ServiceResult(service, ()),)))
        await asyncio.sleep(0.05)
        assert not agent.running.done()
        await agent.wait_until_ended()


@pytest.mark.threat("T-10")
async def test_evicting_a_node_stops_its_delivery_in_progress(lab: DispatchLab) -> None:
    names = [f"large-{number}" for number in range(3)]
    node_id = await lab.deploy_service(*names)
    for name in names:
        await lab.rotate(name, b"x" * 500_000)

    async def evict() -> None:
        lab.on_values = None
        await lab.evict(node_id)

    lab.on_values = evict
    async with lab.connect_agent(node_id) as agent:
        await agent.link.next(wire.Wipe)
        assert len(agent.link.values()) == 2
        assert not any(isinstance(m, wire.Snapshot) for m in agent.link.sent)


@pytest.mark.threat("T-09")
async def test_evicted_node_cannot_renew_the_lease_on_its_secret_files(lab: DispatchLab) -> None:
    node_id = await lab.join("one")
    async with lab.connect_agent(node_id) as agent:
        await agent.link.next(wire.Snapshot)
        await lab.evict(node_id)
        agent.link.send_as_agent(wire.LeaseRequest(5))
        agent.link.send_as_agent(wire.Ack(wire.RevisionPair(0, "", 0), ()))
        await agent.wait_until_ended()
    assert not any(isinstance(m, wire.Lease) for m in agent.link.sent)
    assert any(isinstance(m, wire.Wipe) for m in agent.link.sent)


# --- changes during a delivery -------------------------------------------------------------------


@pytest.mark.threat("T-09")
async def test_service_removed_during_a_delivery_is_not_sent(
    lab: DispatchLab, engine: WatchedEngine
) -> None:
    node_id = await lab.deploy_service("db")

    async def remove() -> None:
        if lab.receipt(node_id, "db") is not None:  # the receipt is there, the value not yet sent
            engine.before_barrier = None
            await lab.remove_service("red")

    engine.before_barrier = remove
    async with lab.connect_agent(node_id) as agent:
        snapshot = await agent.link.next(wire.Snapshot)
    assert len(lab.view.receipts) == 1
    assert snapshot.services == ()
    assert agent.link.values() == []


async def test_rotation_during_a_delivery_sends_only_the_new_version(
    lab: DispatchLab, engine: WatchedEngine
) -> None:
    node_id = await lab.deploy_service("db")

    async def rotate() -> None:
        if lab.receipt(node_id, "db") is not None:
            engine.before_barrier = None
            await lab.rotate("db", b"second")

    engine.before_barrier = rotate
    async with lab.connect_agent(node_id) as agent:
        snapshot = await agent.link.next(wire.Snapshot)
    assert [file.version for file in snapshot.services[0].files] == [2]
    assert agent.link.values() == [b"second"]


@pytest.mark.threat("T-09")
async def test_no_secret_is_delivered_until_a_lost_quorum_returns(
    lab: DispatchLab, engine: WatchedEngine
) -> None:
    node_id = await lab.deploy_service("db")
    refused = asyncio.Event()

    async def no_quorum() -> None:
        refused.set()
        raise NoQuorum

    engine.before_barrier = no_quorum
    async with lab.connect_agent(node_id) as agent:
        await asyncio.wait_for(refused.wait(), 30)
        agent.link.send_as_agent(wire.LeaseRequest(1))
        await asyncio.sleep(0.05)
        assert [type(message) for message in agent.link.sent] == [wire.Welcome]
        engine.before_barrier = None
        await agent.link.next(wire.Snapshot)


# --- hello ----------------------------------------------------------------------------------------


async def test_second_hello_message_from_an_agent_ends_its_session(lab: DispatchLab) -> None:
    async with lab.connect_agent(await lab.join("one")) as agent:
        await agent.link.next(wire.Snapshot)
        agent.link.send_as_agent(build_hello())
        await agent.wait_until_ended()
    assert lab.presence.connected() == 0


async def test_session_that_does_not_start_with_hello_is_refused(lab: DispatchLab) -> None:
    node_id = await lab.deploy_service("db")
    async with lab.connect_agent(node_id, hello=wire.Resync(())) as agent:
        with pytest.raises(PermissionDenied):
            await agent.wait_until_ended()
    assert agent.link.sent == []


async def test_session_times_out_if_the_agent_sends_no_hello(
    lab: DispatchLab, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sessions, "HELLO_TIMEOUT_S", 0.05)
    node_id = await lab.join("one")
    async with lab.connect_agent(node_id) as agent:
        await agent.link.next(wire.Snapshot)
    link = agent.link
    with pytest.raises(SessionExpired):
        await sessions.AgentSession(lab.parts, node_id, link, "").run()


async def test_agent_with_an_unsupported_wire_format_is_refused(lab: DispatchLab) -> None:
    async with lab.connect_agent(await lab.join("one"), hello=build_hello(formats=(2, 3))) as agent:
        refusal = await agent.link.next(wire.Refusal)
        assert "upgrade" in refusal.message
        with pytest.raises(SessionExpired):
            await agent.wait_until_ended()


def build_revision(lab: DispatchLab, number: int, counter: int = 1) -> wire.RevisionPair:
    return wire.RevisionPair(counter, "first", number)


async def test_agent_that_saw_a_newer_revision_than_the_store_gets_nothing(
    lab: DispatchLab,
) -> None:
    node_id = await lab.deploy_service("db")
    for seen, waits in (
        (build_revision(lab, 1, counter=2), False),
        (build_revision(lab, 10_000), True),
    ):
        async with lab.connect_agent(node_id, highest=seen) as agent:
            with pytest.raises(Unavailable):
                await agent.wait_until_ended()
        assert agent.link.sent == []
        assert lab.view.nodes[node_id].record.waits is waits


async def test_manager_that_missed_a_cluster_restore_refuses_agents_of_the_restored_cluster(
    lab: DispatchLab,
) -> None:
    node_id, other = await lab.deploy_service("db"), await lab.join("two")
    later = wire.RevisionPair(2, "b" * 26, 1)
    presence = lab.parts.presence
    for seen in (wire.RevisionPair(9, "\x1b[2J", 1), later):
        async with lab.connect_agent(node_id, highest=seen) as agent:
            with pytest.raises(Unavailable):
                await agent.wait_until_ended()
    name = lab.view.nodes.rows[node_id].record.name
    assert presence.later_incarnations() == [(f"2.{later.unique}", [name])]
    async with lab.connect_agent(other) as agent:
        await agent.link.next(wire.Snapshot)
    async with lab.connect_agent(node_id, highest=build_revision(lab, 1)) as agent:
        await agent.link.next(wire.Snapshot)
    assert presence.later_incarnations() == []


async def test_agent_that_last_connected_before_a_store_restore_is_served(lab: DispatchLab) -> None:
    async with lab.connect_agent(
        await lab.join("one"), highest=build_revision(lab, 10_000, counter=0)
    ) as agent:
        await agent.link.next(wire.Snapshot)


async def test_leader_election_does_not_make_a_manager_refuse_an_up_to_date_agent(
    lab: DispatchLab, stores: StoreFixture
) -> None:
    """Electing a manager to run background jobs raises the store's revision but changes no record.
    An agent may therefore know a higher revision than its manager has seen. The manager must not
    take that to mean that its own data is outdated, and refuse the agent.
    """
    node_id = await lab.join("one")
    await stores.engine.campaign("some-duty", "m9", 5.0)
    seen = await stores.engine.barrier()
    assert lab.view.revision < seen
    async with lab.connect_agent(node_id, highest=build_revision(lab, seen)) as agent:
        snapshot = await agent.link.next(wire.Snapshot)
    assert snapshot.revision.number >= seen


# --- sessions side by side -----------------------------------------------------------------------


async def test_two_sessions_of_one_node_are_both_served(lab: DispatchLab) -> None:
    """After renewing its certificate, an agent opens a new session before it closes the old one.
    Both must get updates, so that a rotation during the overlap is not missed.
    """
    node_id = await lab.deploy_service("db")
    async with lab.connect_agent(node_id) as first:
        await first.link.next(wire.Snapshot)
        async with lab.connect_agent(node_id) as second:
            await second.link.next(wire.Snapshot)
            assert lab.presence.connected() == 1
            await lab.rotate("db", b"second")
            for agent in (first, second):
                await agent.link.next(wire.Delta)
                assert agent.link.values()[-1] == b"second"
        assert lab.presence.connected() == 1
    assert lab.presence.connected() == 0


async def test_session_that_cannot_be_stored_is_not_counted_as_connected(lab: DispatchLab) -> None:
    node_id = await lab.join("one")
    await lab.store.close()
    async with lab.connect_agent(node_id) as agent:
        with pytest.raises(Unavailable):
            await agent.wait_until_ended()
    assert lab.presence.connected() == 0


async def test_malformed_csr_is_refused_without_ending_the_session(lab: DispatchLab) -> None:
    async with lab.connect_agent(await lab.join("one")) as agent:
        await agent.link.next(wire.Snapshot)
        agent.link.send_as_agent(wire.SigningRequest(b"junk"))
        refusal = await agent.link.next(wire.Refusal)
        assert refusal.code == "invalid_request"
        await agent.wait_until_processed()
