"""Tests messages that are split into parts, and services whose values exceed the node's memory."""

from dataclasses import replace as with_facts

import pytest
from msgspec.structs import replace

from strongroom.agent.session import effects
from strongroom.agent.session.lease import Grant
from strongroom.agent.session.session import RETRY_FAILED_S, Session
from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.wire import ServiceResult, VersionKey
from tests.harness.fakes.scripted_peer import build_service_assignment
from tests.harness.fakes.session_driver import FACTS
from tests.unit.agent.session.messages import (
    BLUE,
    RED,
    build_revision,
    build_session,
    build_welcome,
    list_types,
    open_session,
    seal_values,
)

FULL = "the tmpfs is full"
RED_SERVICE, BLUE_SERVICE = (
    build_service_assignment("red", ("a", 1)),
    build_service_assignment("blue", ("b", 1), uid=1001),
)
BLUE_HELD = ServiceResult(BLUE, (VersionKey("b", 1),))


def find_apply(todo: list[effects.Effect]) -> effects.Apply:
    (work,) = [effect for effect in todo if isinstance(effect, effects.Apply)]
    return work


def collect_faults(work: effects.Apply) -> dict[str, str]:
    return {assigned.service_id: assigned.fault for assigned in work.services if assigned.fault}


def list_sent(todo: list[effects.Effect], kind: type) -> list:
    messages = (effect.message for effect in todo if isinstance(effect, effects.Send))
    return [message for message in messages if isinstance(message, kind)]


def build_values(size: int, *names: str) -> wire.Values:
    return wire.Values(tuple(wire.Value(name, 1, bytes(size)) for name in names))


def test_service_list_split_across_messages_is_applied_when_the_last_message_arrives() -> None:
    session = open_session(build_session())
    session.on_message(1, seal_values(("a", 1), ("b", 1)), 0.0)
    assert session.on_message(1, wire.ManifestPart(0, (RED_SERVICE,)), 0.0) == []
    todo = session.on_message(1, wire.Snapshot(build_revision(1), (BLUE_SERVICE,), parts=1), 0.0)
    assert find_apply(todo).services == (RED_SERVICE, BLUE_SERVICE)


@pytest.mark.parametrize(
    "last",
    [wire.Snapshot(build_revision(1), (), parts=2), wire.ManifestPart(2, ())],
    ids=["end", "gap"],
)
def test_agent_reconnects_if_a_service_list_arrives_incomplete(last: wire.FromManager) -> None:
    session = open_session(build_session())
    session.on_message(1, wire.ManifestPart(0, ()), 0.0)
    assert list_types(session.on_message(1, last, 0.0)) == [effects.Close, effects.Reconnect]


def test_half_received_service_list_is_discarded_when_the_connection_closes() -> None:
    session = open_session(build_session())
    session.on_message(1, wire.ManifestPart(0, ()), 0.0)
    session.on_closed(1, 0.0)
    todo = open_session(session, 2).on_message(
        2, wire.Snapshot(build_revision(1), (), parts=1), 0.0
    )
    assert effects.Apply not in list_types(todo)


def test_hello_and_ack_messages_for_40_000_files_stay_within_the_size_limit():
    keys = [[VersionKey(f"{s:013}{f:013}", 1) for f in range(64)] for s in range(625)]
    mounted = [
        build_service_assignment(f"s{number}", *((key.secret_id, 1) for key in own))
        for number, own in enumerate(keys)
    ]
    everything = {key for own in keys for key in own}
    session = Session(FACTS, None, mounted, None, lambda: 0.5)
    (hello,) = list_sent(session.on_connected(1, 0.0), wire.Hello)
    parts = list_sent(session.on_message(1, build_welcome(), 0), wire.Held)
    assert hello.held_parts > 0
    assert len(parts) == hello.held_parts
    assert {key for part in (hello, *parts) for key in part.held} == everything

    session.on_message(1, wire.Snapshot(build_revision(1), tuple(mounted)), 0.0)
    results = tuple(
        ServiceResult(assigned.service_id, tuple(own))
        for assigned, own in zip(mounted, keys, strict=True)
    )
    acks = list_sent(session.on_applied(build_revision(1), results, ("gone",), 0.0), wire.Ack)
    assert tuple(result for ack in acks for result in ack.services) == results
    assert [service_id for ack in acks for service_id in ack.dropped] == ["gone"]
    for message in (hello, *parts, *acks):
        assert wire.decode_from_agent(wire.encode(message)) == message


def build_session_with_failed_red() -> Session:
    session = open_session(Session(FACTS, None, (), None, lambda: 0.5))
    session.on_message(1, seal_values(("a", 1), ("b", 1)), 0.0)
    session.on_message(1, wire.Snapshot(build_revision(1), (RED_SERVICE, BLUE_SERVICE)), 0.0)
    results = (ServiceResult(RED, (), FULL), BLUE_HELD)
    session.on_applied(build_revision(1), results, (), 0.0, lasting={RED})
    return session


def test_updating_one_service_does_not_retry_a_delivery_to_another_that_ran_out_of_space() -> None:
    session = build_session_with_failed_red()
    assert session.on_tick(RETRY_FAILED_S) == []
    session.on_message(1, seal_values(("b", 2)), 0.0)
    rotated = build_service_assignment("blue", ("b", 2), uid=1001)
    work = find_apply(
        session.on_message(1, wire.Delta(build_revision(1), build_revision(2), (rotated,), ()), 0)
    )
    assert collect_faults(work) == {RED: FULL}
    assert work.values.keys() == {VersionKey("b", 2)}


def test_failed_secret_delivery_is_retried_when_the_secret_is_rotated() -> None:
    session = build_session_with_failed_red()
    session.on_message(1, seal_values(("a", 2)), 0.0)
    delta = wire.Delta(
        build_revision(1), build_revision(2), (build_service_assignment("red", ("a", 2)),), ()
    )
    assert collect_faults(find_apply(session.on_message(1, delta, 0.0))) == {}


def test_failed_secret_delivery_is_retried_when_space_is_freed() -> None:
    session = build_session_with_failed_red()
    assert list_sent(session.on_space_freed([RED], 0.0), wire.Resync) == [
        wire.Resync(BLUE_HELD.mounted)
    ]
    session.on_message(1, seal_values(("a", 1)), 0.0)
    todo = session.on_message(1, wire.Snapshot(build_revision(1), (RED_SERVICE, BLUE_SERVICE)), 0.0)
    assert collect_faults(find_apply(todo)) == {}


def test_agent_fetches_secrets_in_batches_if_they_do_not_fit_in_memory_together() -> None:
    """The values that a manager sends at once may exceed the agent's memory limit. The agent must
    write those that fit, discard the rest, and then ask for the rest again.
    """
    session = Session(with_facts(FACTS, staged_bytes=2_500), None, (), None, lambda: 0.5)
    session.on_connected(1, 0.0)
    session.on_message(1, build_welcome(lease_s=3_600.0), 0.0)
    needs = {"small": ["s"], "huge": ["h0", "h1", "h2"]}
    needs |= {f"n{number}": [f"a{number}", f"b{number}"] for number in range(3)}
    services = tuple(
        build_service_assignment(name, *((secret, 1) for secret in needs[name])) for name in needs
    )
    held: set[str] = set()
    for turn in range(4):
        now_s = turn * RETRY_FAILED_S
        if turn:
            assert list_sent(session.on_tick(now_s), wire.Resync)
        for name in sorted({secret for own in needs.values() for secret in own} - held):
            session.on_message(1, build_values(10 if name == "s" else 1_000, name), now_s)
        work = find_apply(session.on_message(1, wire.Snapshot(build_revision(1), services), now_s))
        assert sum(len(value.sealed) for value in work.values.values()) <= 2_500
        results = []
        for assigned in work.services:
            names = [] if assigned.fault else needs[assigned.name]
            assert held.union(key.secret_id for key in work.values).issuperset(names)
            held.update(names)
            mounted = tuple(VersionKey(name, 1) for name in names)
            results.append(ServiceResult(assigned.service_id, mounted, assigned.fault))
        session.on_applied(build_revision(1), tuple(results), (), now_s)
        assert "s" in held
        if len(collect_faults(work)) == 1:
            break
    assert list(collect_faults(work)) == ["id-huge"]
    assert "its files need 3000 bytes" in collect_faults(work)["id-huge"]
    assert not list_sent(session.on_tick(now_s + RETRY_FAILED_S), wire.Resync)


def test_failed_update_does_not_prevent_wiping_secret_files_when_the_lease_expires() -> None:
    held = build_service_assignment("red", ("a", 1), wipe=True)
    session = open_session(
        Session(FACTS, build_revision(1), (held,), Grant(0.0, 10.0), lambda: 0.5)
    )
    placeholder = replace(held, uid=-1, files=(), fault="too large")
    session.on_message(1, wire.Snapshot(build_revision(2), (placeholder,)), 0.0)
    (wipe,) = [effect for effect in session.on_tick(10.0) if isinstance(effect, effects.WipeLapsed)]
    assert [(lapsed.service_id, lapsed.files) for lapsed in wipe.services] == [(RED, ())]
