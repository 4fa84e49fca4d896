"""The agent logs the id of each API request until that request's change is fully applied."""

import pytest

from strongroom.agent.session import effects
from strongroom.agent.session.session import RETRY_FAILED_S
from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.wire import VersionKey
from tests.harness.fakes.scripted_peer import build_service_assignment
from tests.unit.agent.session.messages import (
    RED,
    build_revision,
    build_session,
    open_session,
    seal_values,
)

FIRST, SECOND = "a" * 26, "b" * 26
HELD = wire.ServiceResult(RED, (VersionKey("a", 1),))
BROKEN = wire.ServiceResult(RED, (), "broken")


def list_request_ids(todo: list[effects.Effect]) -> list[tuple[str, ...]]:
    """Return one tuple for each `Apply` instruction (an update of services' files) in `todo`. The
    tuple holds the ids of the API requests that caused that update.
    """
    return [effect.request_ids for effect in todo if isinstance(effect, effects.Apply)]


def test_successful_file_update_logs_its_request_id_only_once() -> None:
    session = open_session(build_session())
    assert list_request_ids(
        session.on_message(1, wire.Snapshot(build_revision(1), (), (FIRST,)), 0.0)
    ) == [(FIRST,)]
    session.on_applied(build_revision(1), (), (), 0.0)
    delta = wire.Delta(build_revision(1), build_revision(2), (), (), (SECOND,))
    assert list_request_ids(session.on_message(1, delta, 0.0)) == [(SECOND,)]
    session.on_applied(build_revision(2), (), (), 0.0)
    assert list_request_ids(session.on_node_change(0.0)) == [()]


def test_each_retry_of_a_file_update_logs_the_original_request_id() -> None:
    """The agent logs each file update with the id of the API request that caused it. If the update
    fails, each retry must carry that id again, along with the ids of any later requests, newest
    first.
    """
    session = open_session(build_session())
    session.on_message(1, seal_values(("a", 1)), 0.0)
    red = build_service_assignment("red", ("a", 1))
    session.on_message(1, wire.Snapshot(build_revision(1), (red,), (FIRST,)), 0.0)
    session.on_applied(build_revision(1), (BROKEN,), (), 0.0)
    delta = wire.Delta(build_revision(1), build_revision(2), (), (), (SECOND, FIRST))
    assert list_request_ids(session.on_message(1, delta, 0.0)) == [(SECOND, FIRST)]
    session.on_applied(build_revision(2), (BROKEN,), (), 0.0)
    assert list_request_ids(session.on_tick(RETRY_FAILED_S)) == [(SECOND, FIRST)]
    session.on_applied(build_revision(2), (HELD,), (), RETRY_FAILED_S)
    assert list_request_ids(session.on_node_change(RETRY_FAILED_S)) == [()]


def test_delayed_secret_delivery_is_logged_with_the_original_request_id() -> None:
    """The agent delays the delivery until a manager grants it a lease to keep secret files."""
    session = open_session(build_session())
    session.on_message(1, seal_values(("a", 1)), 0.0)
    snapshot = wire.Snapshot(
        build_revision(1), (build_service_assignment("red", ("a", 1), wipe=True),), (FIRST,)
    )
    (work,) = [e for e in session.on_message(1, snapshot, 0.0) if isinstance(e, effects.Apply)]
    assert work.services[0].files == ()
    session.on_applied(build_revision(1), (wire.ServiceResult(RED, ()),), (), 0.0)
    assert list_request_ids(session.on_message(1, wire.Lease(1, 60.0), 0.0)) == [(FIRST,)]
    session.on_applied(build_revision(1), (HELD,), (), 0.0)
    assert list_request_ids(session.on_node_change(0.0)) == [()]


def test_request_id_of_a_rejected_update_is_not_logged() -> None:
    session = open_session(build_session())
    session.on_message(1, wire.Snapshot(build_revision(1), ()), 0.0)
    gap = wire.Delta(build_revision(7), build_revision(8), (), (), (FIRST,))
    assert list_request_ids(session.on_message(1, gap, 0.0)) == []
    assert list_request_ids(session.on_message(1, wire.Snapshot(build_revision(8), ()), 0.0)) == [
        ()
    ]


def test_agent_forgets_request_ids_when_its_node_is_evicted() -> None:
    session = open_session(build_session())
    session.on_message(1, seal_values(("a", 1)), 0.0)
    red = build_service_assignment("red", ("a", 1))
    session.on_message(1, wire.Snapshot(build_revision(1), (red,), (FIRST,)), 0.0)
    session.on_applied(build_revision(1), (BROKEN,), (), 0.0)
    session.on_message(1, wire.Wipe("evicted"), 0.0)
    open_session(session, link=2)
    assert list_request_ids(session.on_message(2, wire.Snapshot(build_revision(2), ()), 0.0)) == [
        ()
    ]


@pytest.mark.parametrize(
    "hostile",
    ["", "a" * 25, "a" * 27, "a" * 1_000_000, "A" * 26, "1" * 26, "a" * 26 + "\n", "é" * 26],
    ids=["none", "short", "long", "huge", "upper", "digits", "line", "other"],
)
def test_malformed_request_id_is_not_logged(hostile: str) -> None:
    """A manager's update lists the ids of the API requests that caused it, for the agent's log. The
    agent leaves out a malformed id, but still applies the update and logs the valid ids.
    """
    session = open_session(build_session())
    snapshot = wire.Snapshot(build_revision(1), (), (hostile, FIRST, hostile))
    read = wire.decode_from_manager(wire.encode(snapshot))
    assert list_request_ids(session.on_message(1, read, 0.0)) == [(FIRST,)]


def test_number_of_request_ids_per_log_line_is_limited() -> None:
    ids = tuple(
        f"{'a' * 22}{a}{b}{c}{d}" for a in "abc" for b in "abc" for c in "abc" for d in "abc"
    )
    session = open_session(build_session())
    session.on_message(1, seal_values(("a", 1)), 0.0)
    red = build_service_assignment("red", ("a", 1))
    session.on_message(1, wire.Snapshot(build_revision(1), (red,), ids), 0.0)
    session.on_applied(build_revision(1), (BROKEN,), (), 0.0)
    more = tuple(request_id.replace("a", "z") for request_id in ids)
    delta = wire.Delta(build_revision(1), build_revision(2), (), (), (*more, *more))
    (line,) = list_request_ids(session.on_message(1, delta, 0.0))
    assert len(line) == len(set(line)) == wire.REQUEST_IDS
    assert line[: len(more)] == more, "what is new goes before what failed earlier"
