"""Tests the state machine of the agent's session with a manager, without any I/O."""

import msgspec
import pytest

from strongroom.agent.session import effects
from strongroom.agent.session.connections import EVICTED_RETRY_S
from strongroom.agent.session.session import RETRY_FAILED_S
from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.wire import RevisionPair, VersionKey
from tests.harness.fakes.scripted_peer import (
    ScriptedPeer,
    build_service_assignment,
    make_version_value,
)
from tests.harness.fakes.session_driver import KEYS, SessionDriver, build_expected_mounts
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


@pytest.fixture
def driver() -> SessionDriver:
    services = (
        build_service_assignment("red", ("a", 1)),
        build_service_assignment("blue", ("b", 1), uid=1001),
    )
    made = SessionDriver(ScriptedPeer(*services), ScriptedPeer(*services))
    made.start()
    made.run_without_faults(2)
    return made


def commit(driver: SessionDriver, *services: wire.ServiceAssignment) -> None:
    for manager in driver.managers:
        manager.assign(*services)
    driver.publish()


def test_agent_saves_the_revision_number_to_disk_before_applying_an_update() -> None:
    session = open_session(build_session())
    todo = session.on_message(1, wire.Snapshot(build_revision(3), ()), 0.0)
    assert list_types(todo) == [effects.SaveHighest, effects.Apply]


def test_agent_catches_up_at_the_next_update_if_the_network_drops_a_removal_message(
    driver: SessionDriver,
):
    (link,) = driver.wires
    commit(driver, build_service_assignment("red", ("a", 1)))
    while driver.wires[link]:
        driver.drop(link)
    commit(driver, build_service_assignment("red", ("a", 2)))
    driver.run_without_faults(1)
    assert driver.mounts == build_expected_mounts(driver.managers[0])


def test_secret_values_lost_in_transit_are_requested_again_on_the_same_connection(
    driver: SessionDriver,
):
    (link,) = driver.wires
    commit(driver, build_service_assignment("red", ("a", 2), ("b", 1)))
    driver.wires[link].clear()
    commit(driver, build_service_assignment("red", ("a", 2), ("b", 2)))
    driver.run_without_faults(1)
    assert driver.applied == [build_revision(1), build_revision(3)]
    assert driver.mounts == build_expected_mounts(driver.peers[link])


def test_agent_switches_managers_rather_than_accept_outdated_data(driver: SessionDriver) -> None:
    ahead = driver.managers[0]
    ahead.assign(build_service_assignment("red", ("a", 2)))
    driver.run_without_faults(1)
    driver.cut(1)
    driver.run_without_faults(3)
    assert driver.peers == {3: ahead}
    assert driver.applied == [build_revision(1), build_revision(2), build_revision(2)]


def test_agent_does_not_switch_to_a_lagging_manager_when_renewing_its_certificate(
    driver: SessionDriver,
):
    ahead = driver.managers[0]
    driver.run(driver.session.on_renewal_due(b"request", driver.now_s))
    driver.deliver(1)
    ahead.assign(build_service_assignment("red", ("a", 2)))
    driver.run_without_faults(1)
    assert driver.session.synced_connection == 1
    driver.run_without_faults(2)
    assert driver.peers == {3: ahead}
    assert driver.applied == [build_revision(1), build_revision(2), build_revision(2)]


def test_duplicate_incremental_update_is_ignored(driver: SessionDriver) -> None:
    (link,) = driver.wires
    commit(driver, build_service_assignment("red", ("a", 2)))
    driver.deliver(link)
    driver.deliver(link, keep=True)
    applied = len(driver.applied)
    driver.deliver(link)
    assert len(driver.applied) == applied


@pytest.mark.threat("T-26")
def test_agent_disconnects_from_a_manager_that_sends_an_outdated_snapshot() -> None:
    session = open_session(build_session(build_revision(5)))
    todo = session.on_message(1, wire.Snapshot(build_revision(4), ()), 0.0)
    assert list_types(todo) == [effects.Close, effects.Reconnect]


@pytest.mark.threat("T-26")
@pytest.mark.parametrize("foreign", [build_revision(99, counter=1), build_revision(99, 2, "other")])
def test_agent_rejects_a_snapshot_from_a_superseded_or_unknown_store(foreign: RevisionPair) -> None:
    session = open_session(build_session(build_revision(5, 2, "ours")))
    todo = session.on_message(1, wire.Snapshot(foreign, ()), 0.0)
    assert list_types(todo) == [effects.Report, effects.Close, effects.Reconnect]
    assert session.highest == build_revision(5, 2, "ours")


@pytest.mark.threat("T-26")
def test_snapshot_of_restored_store_is_accepted_despite_lower_revision() -> None:
    session = open_session(build_session(build_revision(5)))
    todo = session.on_message(1, wire.Snapshot(build_revision(1, 2, "restored"), ()), 0.0)
    assert effects.Apply in list_types(todo)


def test_agent_reconnects_if_the_manager_twice_fails_to_send_a_secret_value() -> None:
    session = open_session(build_session())
    snapshot = wire.Snapshot(build_revision(1), (build_service_assignment("red", ("a", 1)),))
    (resync,) = session.on_message(1, snapshot, 0.0)
    assert resync == effects.Send(1, wire.Resync(()))
    again = session.on_message(1, snapshot, 0.0)
    assert list_types(again) == [effects.Close, effects.Reconnect]


def test_session_keeps_values_encrypted_and_drops_them_once_mounted() -> None:
    session = open_session(build_session())
    session.on_message(1, seal_values(("a", 1)), 0.0)
    todo = session.on_message(
        1, wire.Snapshot(build_revision(1), (build_service_assignment("red", ("a", 1)),)), 0.0
    )
    (work,) = [effect for effect in todo if isinstance(effect, effects.Apply)]
    key = VersionKey("a", 1)
    assert make_version_value(key) not in repr(work).encode()
    with KEYS.opening() as open_value:
        assert open_value(work.values[key]).reveal() == make_version_value(key)
    session.on_applied(build_revision(1), (wire.ServiceResult(RED, (key,)),), (), 0.0)
    again = session.on_message(
        1, wire.Snapshot(build_revision(2), (build_service_assignment("red", ("a", 1)),)), 0.0
    )
    assert [dict(effect.values) for effect in again if isinstance(effect, effects.Apply)] == [{}]


def test_undecryptable_value_is_requested_again() -> None:
    session = open_session(build_session())
    session.on_message(1, seal_values(("a", 1)), 0.0)
    session.on_message(
        1, wire.Snapshot(build_revision(1), (build_service_assignment("red", ("a", 1)),)), 0.0
    )
    failed = wire.ServiceResult(RED, (), "not sealed for this node")
    session.on_applied(build_revision(1), (failed,), (), 0.0, (VersionKey("a", 1),))
    again = session.on_tick(RETRY_FAILED_S)
    assert effects.Send(1, wire.Resync(())) in again


def test_agent_disconnects_if_manager_picks_unsupported_cipher_suite() -> None:
    session = build_session()
    session.on_connected(1, 0.0)
    for suite in ("", "mlkem768-x25519", "none"):
        other = msgspec.structs.replace(build_welcome(), suite=suite)
        assert list_types(session.on_message(1, other, 0.0)) == [effects.Close, effects.Reconnect]
        session.on_connected(1, 0.0)


def test_agent_discards_a_received_secret_that_no_service_needs() -> None:
    session = open_session(build_session())
    session.on_message(1, seal_values(("a", 1), ("stray", 1)), 0.0)
    todo = session.on_message(
        1, wire.Snapshot(build_revision(1), (build_service_assignment("red", ("a", 1)),)), 0.0
    )
    (work,) = [effect for effect in todo if isinstance(effect, effects.Apply)]
    assert set(work.values) == {VersionKey("a", 1)}


def test_agent_reports_a_failed_service_update_to_the_manager_and_retries_it(driver: SessionDriver):
    driver.broken_services.add("red")
    commit(driver, build_service_assignment("red", ("a", 2)))
    driver.run_without_faults(1)
    manager = driver.managers[0]
    assert [r.error for r in manager.acks[-1].services] == ["broken"]
    driver.broken_services.clear()
    driver.run_without_faults(20)
    assert driver.mounts == build_expected_mounts(driver.managers[0])
    assert [r.error for r in manager.acks[-1].services] == [""]


def test_lease_starts_when_request_is_sent_not_when_grant_arrives() -> None:
    session = open_session(build_session())
    file = build_service_assignment("red", ("a", 1), wipe=True).files[0]
    session.on_message(1, wire.Lease(1, 60.0), 50.0)
    assert session.may_serve(file, 59.0)
    assert not session.may_serve(file, 60.0)


def test_unrequested_lease_grant_is_ignored() -> None:
    session = open_session(build_session())
    assert session.on_message(1, wire.Lease(77, 1e9), 0.0) == []
    file = build_service_assignment("red", ("a", 1), wipe=True).files[0]
    assert not session.may_serve(file, 1.0)


def test_files_that_need_no_lease_stay_mounted_when_managers_grant_no_leases(driver: SessionDriver):
    for manager in driver.managers:
        manager.grants_leases = False
    driver.run_without_faults(300)
    assert driver.mounts == build_expected_mounts(driver.managers[0])


def test_secrets_of_each_service_are_wiped_when_the_lease_of_that_service_expires() -> None:
    session = open_session(build_session())
    red = build_service_assignment("red", ("a", 1), leases={"a": 30.0})
    blue = build_service_assignment("blue", ("b", 1), uid=1001, wipe=True)
    session.on_message(1, seal_values(("a", 1), ("b", 1)), 0.0)
    session.on_message(1, wire.Lease(1, 60.0), 0.0)
    session.on_message(1, wire.Snapshot(build_revision(1), (red, blue)), 0.0)
    results = (
        wire.ServiceResult(RED, (VersionKey("a", 1),)),
        wire.ServiceResult(BLUE, (VersionKey("b", 1),)),
    )
    session.on_applied(build_revision(1), results, (), 0.0)

    def wiped(now_s: float) -> list[str]:
        done = [
            effect for effect in session.on_tick(now_s) if isinstance(effect, effects.WipeLapsed)
        ]
        return [lapsed.name for effect in done for lapsed in effect.services]

    assert [wiped(now_s) for now_s in (29.0, 30.0, 59.0, 60.0, 61.0)] == [
        [], ["red"], [], ["blue"], [],
    ]  # fmt: skip


def test_shortest_file_lease_sets_renewal_interval() -> None:
    session = open_session(build_session())
    session.on_message(1, wire.Lease(1, 60.0), 0.0)

    def requests_lease(now_s: float) -> bool:
        return effects.Send(1, wire.LeaseRequest(2)) in session.on_tick(now_s)

    session.on_message(1, wire.Snapshot(build_revision(1), ()), 0.0)
    assert not requests_lease(10.0)  # every third of the node's minute
    session.on_message(1, seal_values(("a", 1)), 10.0)
    short = build_service_assignment("red", ("a", 1), leases={"a": 30.0})
    session.on_message(1, wire.Delta(build_revision(1), build_revision(2), (short,), ()), 10.0)
    assert requests_lease(10.0)


def test_agent_wipes_secrets_before_it_acknowledges_the_wipe() -> None:
    session = open_session(build_session())
    session.on_message(1, wire.Snapshot(build_revision(1), ()), 0.0)
    todo = session.on_message(1, wire.Wipe("evicted"), 0.0)
    assert list_types(todo) == [effects.WipeAll, effects.Send, effects.Close, effects.Reconnect]
    assert isinstance(todo[-1], effects.Reconnect)
    assert todo[-1].delay_s == EVICTED_RETRY_S


def test_agent_reconnects_at_once_and_then_at_intervals_of_at_most_two_seconds() -> None:
    session = build_session()
    delays = []
    for _ in range(12):
        (todo,) = session.on_closed(None, 0.0)
        assert isinstance(todo, effects.Reconnect)
        delays.append(todo.delay_s)
    assert delays[0] == 0.0
    assert all(0.1 <= delay <= 2.0 for delay in delays[1:])


@pytest.mark.parametrize(
    "message",
    [seal_values(("a", 1)), wire.Snapshot(build_revision(1), ()), wire.Lease(1, 60.0)],
    ids=lambda message: type(message).__name__,
)
def test_agent_disconnects_if_the_managers_first_message_is_not_a_welcome(
    message: wire.FromManager,
):
    session = build_session()
    session.on_connected(1, 0.0)
    assert list_types(session.on_message(1, message, 0.0)) == [effects.Close, effects.Reconnect]


def test_agent_reconnects_if_manager_is_silent_for_15_seconds() -> None:
    session = build_session()
    session.on_connected(1, 0.0)
    assert session.on_tick(14.0) == []
    assert list_types(session.on_tick(15.0)) == [effects.Close, effects.Reconnect]


def test_session_stays_open_if_the_manager_refuses_a_certificate_renewal() -> None:
    session = open_session(build_session())
    session.on_message(1, wire.Snapshot(build_revision(1), ()), 0.0)
    session.on_renewal_due(b"request", 0.0)
    todo = session.on_message(1, wire.Refusal("no_quorum", "later"), 0.0)
    assert list_types(todo) == [effects.Report]
    assert session.is_renewing
    assert session.is_synced


def test_agent_reports_a_refused_session_only_if_the_refusal_is_permanent() -> None:
    session = build_session()
    session.on_connected(1, 0.0)
    todo = session.on_message(1, wire.Refusal("invalid_request", "upgrade the agent"), 0.0)
    assert list_types(todo) == [effects.Report, effects.Close, effects.Reconnect]
    session.on_connected(2, 0.0)
    todo = session.on_message(2, wire.Refusal("no_quorum", "later"), 0.0)
    assert list_types(todo) == [effects.Close, effects.Reconnect]


def test_unrequested_node_certificate_is_ignored() -> None:
    session = open_session(build_session())
    assert session.on_message(1, wire.Certificate((b"x",), (), (), ()), 0.0) == []


def test_certificate_renewal_keeps_the_old_connection_until_the_new_connection_is_ready() -> None:
    session = open_session(build_session())
    session.on_message(1, wire.Snapshot(build_revision(1), ()), 0.0)
    session.on_renewal_due(b"request", 0.0)
    todo = session.on_message(1, wire.Certificate((b"x",), (), (), ()), 0.0)
    assert list_types(todo) == [effects.StoreCertificate, effects.OpenSuccessor]
    open_session(session, link=2)
    assert session.is_renewing
    done = session.on_message(2, wire.Snapshot(build_revision(1), ()), 0.0)
    assert effects.Close(1, "renewed") in done
    assert session.on_message(1, wire.Snapshot(build_revision(9), ()), 0.0) == []


def test_agent_stays_connected_if_a_connection_attempt_with_its_renewed_certificate_fails() -> None:
    session = open_session(build_session())
    session.on_message(1, wire.Snapshot(build_revision(1), ()), 0.0)
    session.on_renewal_due(b"request", 0.0)
    session.on_message(1, wire.Certificate((b"x",), (), (), ()), 0.0)
    assert session.on_closed(None, 0.0) == []
    assert effects.OpenSuccessor() in session.on_tick(2.0)


@pytest.mark.parametrize(
    "message",
    [
        wire.ServiceCertificate(RED, (b"leaf",), (b"anchor",), 60.0),
        wire.ServiceCertificateRefused(RED, "unavailable"),
    ],
)
def test_service_certificate_response_is_accepted_only_after_the_welcome_message(
    message: wire.ServiceCertificate | wire.ServiceCertificateRefused,
) -> None:
    """A manager opens each session with a `Welcome` message. After that, the agent accepts both a
    signed service certificate and a refusal to sign one. If either arrives before `Welcome`, the
    agent disconnects and reconnects.
    """
    session = open_session(build_session())
    assert session.on_message(1, message, 0.0) == [effects.TakeServiceCertificate(message)]
    early = build_session()
    early.on_connected(1, 0.0)
    assert list_types(early.on_message(1, message, 0.0)) == [effects.Close, effects.Reconnect]


def test_agent_stays_with_a_manager_that_grants_no_lease_until_a_replacement_is_ready() -> None:
    session = build_session()
    session.on_connected(1, 0.0)
    session.on_message(1, build_welcome(lease_s=18.0), 0.0)
    session.on_message(1, wire.Snapshot(build_revision(1), ()), 0.0)
    session.on_message(1, wire.Lease(1, 18.0), 0.0)
    attempts = []
    for now_s in range(1, 600):
        todo = list_types(session.on_tick(now_s))
        assert effects.Close not in todo
        if effects.OpenSuccessor in todo:
            attempts.append(now_s)
            assert session.on_closed(None, now_s) == []
    assert attempts[0] < 15
    assert attempts[-1] > 590
    open_session(session, link=2)
    assert effects.Close in list_types(
        session.on_message(2, wire.Snapshot(build_revision(2), ()), 600.0)
    )
    assert session.synced_connection == 2


def test_closing_spare_manager_connections_does_not_affect_the_active_connection() -> None:
    session = open_session(build_session())
    session.on_message(1, wire.Snapshot(build_revision(1), ()), 0.0)
    open_session(open_session(session, link=2), link=3)
    assert session.on_closed(2, 0.0) == session.on_closed(3, 0.0) == []
    assert session.synced_connection == 1
