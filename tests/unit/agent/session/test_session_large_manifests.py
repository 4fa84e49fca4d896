"""Manifests in parts, reports in parts, and the values of services that do not fit."""

from dataclasses import replace as with_facts

import pytest
from msgspec.structs import replace

from strongroom.agent.session import effects
from strongroom.agent.session.lease import Grant
from strongroom.agent.session.session import RETRY_FAILED_S, Session
from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.wire import ServiceResult, VersionKey
from tests.harness.fakes.scripted_peer import service
from tests.harness.fakes.session_driver import FACTS
from tests.unit.agent.session.messages import (
    BLUE,
    RED,
    kinds,
    new_session,
    opened,
    revision,
    values,
    welcome,
)

FULL = "the tmpfs is full"
RED_SERVICE, BLUE_SERVICE = service("red", ("a", 1)), service("blue", ("b", 1), uid=1001)
BLUE_HELD = ServiceResult(BLUE, (VersionKey("b", 1),))


def work_of(todo: list[effects.Effect]) -> effects.Apply:
    (work,) = [effect for effect in todo if isinstance(effect, effects.Apply)]
    return work


def faults_of(work: effects.Apply) -> dict[str, str]:
    return {one.service_id: one.fault for one in work.services if one.fault}


def sent(todo: list[effects.Effect], kind: type) -> list:
    messages = (effect.message for effect in todo if isinstance(effect, effects.Send))
    return [message for message in messages if isinstance(message, kind)]


def sized(size: int, *names: str) -> wire.Values:
    return wire.Values(tuple(wire.Value(name, 1, bytes(size)) for name in names))


def test_a_snapshot_is_applied_when_its_last_part_has_arrived() -> None:
    session = opened(new_session())
    session.on_message(1, values(("a", 1), ("b", 1)), 0.0)
    assert session.on_message(1, wire.ManifestPart(0, (RED_SERVICE,)), 0.0) == []
    todo = session.on_message(1, wire.Snapshot(revision(1), (BLUE_SERVICE,), parts=1), 0.0)
    assert work_of(todo).services == (RED_SERVICE, BLUE_SERVICE)


@pytest.mark.parametrize(
    "last", [wire.Snapshot(revision(1), (), parts=2), wire.ManifestPart(2, ())], ids=["end", "gap"]
)
def test_a_snapshot_that_lacks_a_part_is_not_applied(last: wire.FromManager) -> None:
    session = opened(new_session())
    session.on_message(1, wire.ManifestPart(0, ()), 0.0)
    assert kinds(session.on_message(1, last, 0.0)) == [effects.Close, effects.Reconnect]


def test_the_parts_of_a_lost_link_do_not_complete_a_later_snapshot() -> None:
    session = opened(new_session())
    session.on_message(1, wire.ManifestPart(0, ()), 0.0)
    session.on_closed(1, 0.0)
    todo = opened(session, 2).on_message(2, wire.Snapshot(revision(1), (), parts=1), 0.0)
    assert effects.Apply not in kinds(todo)


@pytest.mark.parametrize("capabilities", [(), (wire.PARTS,)], ids=["released", "today"])
def test_hello_and_ack_of_40_000_files_fit_into_messages(capabilities: tuple[str, ...]) -> None:
    keys = [[VersionKey(f"{s:013}{f:013}", 1) for f in range(64)] for s in range(625)]
    mounted = [
        service(f"s{number}", *((key.secret_id, 1) for key in own))
        for number, own in enumerate(keys)
    ]
    everything = {key for own in keys for key in own}
    session = Session(FACTS, None, mounted, None, lambda: 0.5)
    (hello,) = sent(session.on_connected(1, 0.0), wire.Hello)
    parts = sent(session.on_message(1, replace(welcome(), capabilities=capabilities), 0), wire.Held)
    assert hello.held_parts > 0
    assert len(parts) == (hello.held_parts if capabilities else 0)
    if capabilities:
        assert {key for one in (hello, *parts) for key in one.held} == everything

    session.on_message(1, wire.Snapshot(revision(1), tuple(mounted)), 0.0)
    results = tuple(
        ServiceResult(one.service_id, tuple(own)) for one, own in zip(mounted, keys, strict=True)
    )
    acks = sent(session.on_applied(revision(1), results, ("gone",), 0.0), wire.Ack)
    assert tuple(result for ack in acks for result in ack.services) == results
    assert [one for ack in acks for one in ack.dropped] == ["gone"]
    for message in (hello, *parts, *acks):
        assert wire.decode_from_agent(wire.encode(message)) == message


def with_failed_red() -> Session:
    session = opened(Session(FACTS, None, (), None, lambda: 0.5))
    session.on_message(1, values(("a", 1), ("b", 1)), 0.0)
    session.on_message(1, wire.Snapshot(revision(1), (RED_SERVICE, BLUE_SERVICE)), 0.0)
    results = (ServiceResult(RED, (), FULL), BLUE_HELD)
    session.on_applied(revision(1), results, (), 0.0, lasting={RED})
    return session


def test_a_lasting_failure_retains_no_value_and_is_not_tried_with_other_changes() -> None:
    session = with_failed_red()
    assert session.on_tick(RETRY_FAILED_S) == []
    session.on_message(1, values(("b", 2)), 0.0)
    rotated = service("blue", ("b", 2), uid=1001)
    work = work_of(session.on_message(1, wire.Delta(revision(1), revision(2), (rotated,), ()), 0))
    assert faults_of(work) == {RED: FULL}
    assert work.values.keys() == {VersionKey("b", 2)}


def test_a_failed_service_is_tried_after_its_own_change() -> None:
    session = with_failed_red()
    session.on_message(1, values(("a", 2)), 0.0)
    delta = wire.Delta(revision(1), revision(2), (service("red", ("a", 2)),), ())
    assert faults_of(work_of(session.on_message(1, delta, 0.0))) == {}


def test_a_failed_service_requests_its_values_when_space_is_freed() -> None:
    session = with_failed_red()
    assert sent(session.on_space_freed([RED], 0.0), wire.Resync) == [wire.Resync(BLUE_HELD.mounted)]
    session.on_message(1, values(("a", 1)), 0.0)
    todo = session.on_message(1, wire.Snapshot(revision(1), (RED_SERVICE, BLUE_SERVICE)), 0.0)
    assert faults_of(work_of(todo)) == {}


def test_values_beyond_the_limit_are_dropped_and_requested_in_turns() -> None:
    """A released manager sends all that is missing, each time."""
    session = Session(with_facts(FACTS, staged_bytes=2_500), None, (), None, lambda: 0.5)
    session.on_connected(1, 0.0)
    session.on_message(1, welcome(lease_s=3_600.0), 0.0)
    needs = {"small": ["s"], "huge": ["h0", "h1", "h2"]}
    needs |= {f"n{number}": [f"a{number}", f"b{number}"] for number in range(3)}
    services = tuple(service(name, *((one, 1) for one in needs[name])) for name in needs)
    held: set[str] = set()
    for turn in range(4):
        now_s = turn * RETRY_FAILED_S
        if turn:
            assert sent(session.on_tick(now_s), wire.Resync)
        for name in sorted({one for own in needs.values() for one in own} - held):
            session.on_message(1, sized(10 if name == "s" else 1_000, name), now_s)
        work = work_of(session.on_message(1, wire.Snapshot(revision(1), services), now_s))
        assert sum(len(value.sealed) for value in work.values.values()) <= 2_500
        results = []
        for one in work.services:
            names = [] if one.fault else needs[one.name]
            assert held.union(key.secret_id for key in work.values).issuperset(names)
            held.update(names)
            mounted = tuple(VersionKey(name, 1) for name in names)
            results.append(ServiceResult(one.service_id, mounted, one.fault))
        session.on_applied(revision(1), tuple(results), (), now_s)
        assert "s" in held
        if len(faults_of(work)) == 1:
            break
    assert list(faults_of(work)) == ["id-huge"]
    assert "its files need 3000 bytes" in faults_of(work)["id-huge"]
    assert not sent(session.on_tick(now_s + RETRY_FAILED_S), wire.Resync)


def test_the_files_of_a_refused_service_still_end_with_their_lease() -> None:
    held = service("red", ("a", 1), wipe=True)
    session = opened(Session(FACTS, revision(1), (held,), Grant(0.0, 10.0), lambda: 0.5))
    placeholder = replace(held, uid=-1, files=(), fault="too large")
    session.on_message(1, wire.Snapshot(revision(2), (placeholder,)), 0.0)
    (wipe,) = [one for one in session.on_tick(10.0) if isinstance(one, effects.WipeLapsed)]
    assert [(one.service_id, one.files) for one in wipe.services] == [(RED, ())]
