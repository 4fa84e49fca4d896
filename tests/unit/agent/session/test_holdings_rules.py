"""Tests how `AssignmentState` tracks a node's secret versions, leases and suspended services."""

import pytest
from msgspec.structs import replace

from strongroom.agent.session.assignments import version_key
from strongroom.agent.session.holdings import AssignmentState
from strongroom.cluster.pki.node_envelope import SealedValue
from strongroom.cluster.protocol import wire
from tests.unit.agent.session.messages import build_file, build_revision, build_service

DB, API = build_file("db", 1), build_file("api", 1)
LEASED = replace(DB, wipe_on_lease_loss=True, lease_s=30.0)


def build_named_service(name, **fields):
    return replace(build_service(build_file(name, 1), **fields), service_id=name)


def accept(state, *services):
    state.accept(build_revision(1), {assigned.service_id: assigned for assigned in services})


def stage(state, **sizes):
    for name, size in sizes.items():
        value = SealedValue("", "", b"", 0, name, 1, bytes(size))
        state.stage({wire.VersionKey(name, 1): value})


def fail(state, service_id):
    state.record_results(
        [wire.ServiceResult(service_id, (), "no space", 1)], [service_id], complete=True
    )


def list_suspended(state):
    services = state.work(build_revision(1), lambda _: True).services
    return {assigned.service_id: assigned.fault for assigned in services if assigned.fault}


def test_lease_expiry_of_one_secret_does_not_discard_unexpired_secrets():
    other = replace(
        build_service(replace(LEASED, secret_id="long", lease_s=90.0)), service_id="other"
    )
    state = AssignmentState(None, [build_service(LEASED, API), other])
    stage(state, db=10)
    assert state.lapsed() == {}
    assert state.lapse(lambda mounted: mounted != LEASED) == (build_service(API),)
    assert [key.secret_id for key in state.held()] == ["api", "long"]


def test_shortest_lease_is_computed_only_from_files_that_can_expire():
    files = LEASED, replace(LEASED, target="long", lease_s=90.0), replace(API, lease_s=10.0)
    assert AssignmentState(None, [build_service(*files)]).shortest_lease_s() == 30.0


def test_restarted_agent_does_not_report_a_redelivered_secret_as_expired():
    state = AssignmentState(None, [build_service(replace(LEASED, version=2))])
    state.adopt_lapsed({"id": (LEASED,)})
    assert state.lapsed() == {}


def test_node_reports_holding_a_secret_as_soon_as_the_value_arrives():
    state = AssignmentState(None, [])
    stage(state, db=10)
    assert state.held() == (version_key(DB),)
    state.clear()
    assert state.held() == ()


def test_unchanged_service_definition_is_not_duplicated_in_memory():
    known = build_service(DB)
    assert AssignmentState(None, [known]).compact(build_service(DB)) is known


def test_agent_ignores_a_request_to_keep_the_files_of_an_unknown_service():
    retained = build_service(spec_number=wire.RETAINED, retained=("db",))
    assert AssignmentState(None, []).with_retained({"id": retained}) == {}


@pytest.mark.parametrize(
    ("is_assigned", "error", "spec_number"), [(True, "failed", 2), (True, "", 1), (False, "", 1)]
)
def test_node_reports_the_old_secret_version_until_the_new_one_is_mounted(
    is_assigned, error, spec_number
):
    state = AssignmentState(None, [build_service(DB)])
    accept(state, *[build_service(build_file("db", 2), spec_number=2)] * is_assigned)
    state.record_results(
        [wire.ServiceResult("id", (version_key(DB),), error, spec_number)], complete=True
    )
    assert [held.version for held in state.inventory()] == [1]


def test_agent_pauses_delivery_to_a_new_service_that_the_manager_marked_as_faulty():
    state = AssignmentState(None, [])
    accept(state, build_service(fault="damaged"))
    assert list_suspended(state) == {"id": "damaged"}


@pytest.mark.parametrize(
    ("between", "lasts"),
    [([], False), ([build_service(API)], False), ([build_service(fault="damaged")], True)],
)
def test_delivery_to_a_failed_service_stays_paused_until_the_service_is_changed_or_removed(
    between, lasts
):
    state = AssignmentState(None, [build_service(DB)])
    fail(state, "id")
    assert state.lacks([build_service(API)], lambda _: True)
    accept(state, *between)
    accept(state, build_service(DB))
    assert bool(list_suspended(state)) == lasts


def test_failed_removal_of_a_service_is_retried():
    state = AssignmentState(None, [])
    fail(state, "id")
    state.resume(["id"])
    assert state.may_heal("id")


def test_receiving_a_duplicate_of_a_delivered_secret_causes_no_out_of_memory_failure():
    state = AssignmentState(None, [build_service(DB)], staged_bytes=10)
    stage(state, db=11)
    assert list_suspended(state) == {}


@pytest.mark.parametrize(("size", "fits"), [(8, True), (9, False)])
def test_delivery_that_ran_out_of_memory_is_retried_only_if_the_secrets_fit_in_the_tmpfs(
    size, fits
):
    state = AssignmentState(None, [], staged_bytes=10, size_bytes=8)
    accept(state, build_service(DB, API), build_named_service("small"))
    stage(state, small=5, db=size)
    assert ("size_bytes" not in list_suspended(state)["id"]) == fits
    assert state.may_heal("id") == fits
    state.resume_dropped()
    assert (list_suspended(state) == {}) == fits


def test_failed_delivery_is_retried_after_a_service_update_on_a_node_with_no_memory_limit():
    state = AssignmentState(None, [])
    accept(state, build_service(DB))
    stage(state, db=10)
    fail(state, "id")
    assert not state.may_heal("id")
    accept(state, build_service(DB, spec_number=2))
    assert list_suspended(state)
    state.resume_dropped()
    assert not list_suspended(state)


def test_deliveries_that_failed_for_lack_of_memory_are_retried_in_turn():
    state = AssignmentState(None, [], staged_bytes=10)
    turns = []
    for _ in range(4):
        accept(
            state,
            build_named_service("red"),
            build_named_service("blue"),
            build_named_service("broken", fault="damaged"),
        )
        stage(state, other=5, red=9, blue=10, broken=8)
        state.resume_dropped()
        turns += {"red", "blue"} - list_suspended(state).keys()
    assert turns == ["red", "blue", "red", "blue"]
    assert not state.may_heal("broken")


def test_unreadable_secret_version_counts_as_missing_until_the_manager_resends_it():
    state = AssignmentState(None, [build_service(DB)])
    state.unreadable = frozenset({version_key(DB)})
    assert state.held() == ()
    stage(state, db=10)
    assert state.held() == (version_key(DB),)


def test_unreadable_secret_version_is_requested_only_for_services_that_use_it():
    other = build_named_service("other")
    state = AssignmentState(None, [build_service(DB), other])
    state.unreadable = frozenset({version_key(DB)})
    assert state.lacks([build_service(DB)], lambda _: True)
    assert not state.lacks([other], lambda _: True)


def test_wiping_a_secret_file_removes_only_that_secret_from_the_node_inventory():
    state = AssignmentState(None, [build_service(DB, API), build_named_service("other")])
    state.note_mounted([build_service(API)])
    assert [key.secret_id for key in state.held()] == ["api", "other"]


@pytest.mark.parametrize(("target", "lease_s"), [("db", 30.0), ("other", float("inf"))])
def test_secret_file_left_in_place_by_a_failed_update_can_still_expire(target, lease_s):
    state = AssignmentState(None, [build_service(LEASED)])
    accept(state, build_service(build_file("other", 1, target)))
    fail(state, "id")
    assert state.shortest_lease_s() == lease_s


def test_agent_carries_over_existing_secret_files_only_if_the_manager_asks():
    sent = {"id": build_service(fault="too large", withheld=(API,))}
    assert AssignmentState(None, [build_service(DB, API)]).with_retained(sent) == sent


@pytest.mark.parametrize(
    ("sent", "resumes"),
    [
        (build_service(DB), False),
        (build_service(fault="damaged"), False),
        (build_service(DB, API), True),
    ],
)
def test_paused_secret_delivery_resumes_only_if_the_service_definition_changes(sent, resumes):
    state = AssignmentState(None, [build_service(DB)])
    fail(state, "id")
    state.resume_changed({})
    state.resume_changed({"id": sent})
    assert (list_suspended(state) == {}) == resumes


@pytest.mark.parametrize("others", [{}, {"other": replace(build_service(DB), service_id="other")}])
def test_agent_does_not_request_a_secret_that_only_a_failed_service_needs(others):
    state = AssignmentState(None, [])
    stage(state, db=10)
    accept(state, build_service(DB))
    fail(state, "id")
    manifest = {"id": build_service(DB), **others}
    state.resume_changed(manifest)
    assert state.lacks(manifest.values(), lambda _: True) == bool(others)
