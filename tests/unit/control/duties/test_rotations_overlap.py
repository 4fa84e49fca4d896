"""Tests the overlap: how long a replaced version stays active before it is retired."""

import asyncio

import pytest

from strongroom.cluster.control.rules.rotations.retention import CROWDED, MAX_ACTIVE
from strongroom.cluster.protocol.api.secrets import Prune, VersionTerms
from strongroom.cluster.protocol.api.service_specs import ReferenceDraft, UpdateDraft
from strongroom.cluster.protocol.errors import Conflict, VersionNotFound
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.store.audit_chain import read_chain
from tests.unit.control.lab import ControlLab, build_service_draft
from tests.unit.control.operations.rotating import (
    OVERLAP,
    get_version_states,
    read_value,
    rotate,
    run_placement,
)


async def test_without_an_overlap_period_the_old_version_is_retired_once_nothing_needs_it(
    lab: ControlLab,
):
    await lab.create_secret("db", b"1", keep=1)
    await rotate(lab, b"2")
    await run_placement(lab)
    assert get_version_states(lab) == {1: "retired", 2: "primary"}
    assert read_value(lab, 1) == b"1", "kept for a rollback"
    await rotate(lab, b"3")
    await run_placement(lab)
    assert get_version_states(lab) == {1: "destroyed", 2: "retired", 3: "primary"}
    with pytest.raises(VersionNotFound):
        read_value(lab, 1)


async def test_an_unfinished_rollout_keeps_the_old_version_active(lab: ControlLab) -> None:
    node_id = await lab.join("n1")
    await lab.create_secret("db", b"1", keep=1)
    await lab.create_service("web", "db")
    await run_placement(lab)
    await rotate(lab, b"2")
    await run_placement(lab)
    assert get_version_states(lab) == {1: "active", 2: "primary"}
    await lab.report_mounted("web", node_id, {"db": 2})
    await run_placement(lab)
    assert get_version_states(lab) == {1: "retired", 2: "primary"}


async def test_an_overlap_period_keeps_the_old_version_active_until_it_is_over(lab: ControlLab):
    await lab.create_secret("db", b"1", keep=1)
    await rotate(lab, b"2", OVERLAP)
    await run_placement(lab)
    lab.clock.advance(599)
    await run_placement(lab)
    assert get_version_states(lab) == {1: "active", 2: "primary"}
    lab.clock.advance(1)
    await run_placement(lab)
    assert get_version_states(lab) == {1: "retired", 2: "primary"}


async def test_unresponsive_node_does_not_prolong_an_overlap_period(lab: ControlLab) -> None:
    await lab.join("n1")
    await lab.create_secret("db", b"1", keep=1)
    await lab.create_service("web", "db")
    await run_placement(lab)
    await rotate(lab, b"2", OVERLAP)
    lab.clock.advance(600)
    await run_placement(lab)
    assert get_version_states(lab) == {1: "retired", 2: "primary"}


async def test_overlap_periods_of_several_rotations_end_each_at_its_own_time(lab: ControlLab):
    await lab.create_secret("db", b"1", keep=1)
    await rotate(lab, b"2", OVERLAP)
    await rotate(lab, b"3", VersionTerms(overlap_s=60.0))
    await run_placement(lab)
    assert get_version_states(lab) == {1: "active", 2: "active", 3: "primary"}
    lab.clock.advance(60)
    await run_placement(lab)
    assert get_version_states(lab) == {1: "active", 2: "retired", 3: "primary"}


async def test_overlap_period_ends_on_time_after_a_change_of_leader(
    lab: ControlLab, second: ControlLab
):
    await lab.create_secret("db", b"1", keep=1)
    await rotate(lab, b"2", OVERLAP)
    await run_placement(lab)
    lab.clock.advance(600)
    await second.view.wait_for(lab.view.revision, 30)
    await run_placement(second)
    await lab.view.wait_for(second.view.revision, 30)
    assert get_version_states(lab) == {1: "retired", 2: "primary"}


async def test_overlap_period_set_on_one_manager_is_respected_by_another(
    lab: ControlLab, second: ControlLab
) -> None:
    await lab.create_secret("db", b"1", keep=1)
    await rotate(lab, b"2")
    duty = second.duty()
    await second.view.wait_for(lab.view.revision, 30)
    await rotate(lab, b"3", OVERLAP)
    await second.view.wait_for(lab.view.revision, 30)
    await second.run_rounds(duty)
    await lab.view.wait_for(second.view.revision, 30)
    assert get_version_states(lab) == {1: "retired", 2: "active", 3: "primary"}


async def test_default_overlap_period_ends_early_when_the_old_version_expires(lab: ControlLab):
    await lab.secrets.create(
        lab.context(), "db", {}, SecretBytes(b"1"), VersionTerms(overlap_s=600, expires_in_s=900)
    )
    lab.clock.advance(600)
    await rotate(lab, b"2")
    lab.clock.advance(299)
    await run_placement(lab)
    assert get_version_states(lab)[1] == "active"
    lab.clock.advance(1)
    await run_placement(lab)
    assert get_version_states(lab)[1] == "retired"


async def test_previous_secret_version_stays_valid_by_default_while_a_service_asks_for_it(
    lab: ControlLab,
):
    await lab.create_secret("db", b"1", keep=1)
    both = ReferenceDraft(source="db", previous=True)
    await lab.services.create(lab.context(), build_service_draft("web", references=(both,)))
    await rotate(lab, b"2")
    await run_placement(lab)
    assert get_version_states(lab) == {1: "active", 2: "primary"}
    await rotate(lab, b"3", VersionTerms(overlap_s=0))
    await run_placement(lab)
    assert get_version_states(lab) == {1: "destroyed", 2: "retired", 3: "primary"}


async def test_rotation_with_zero_overlap_ends_earlier_overlap_periods(lab: ControlLab) -> None:
    await lab.create_secret("db", b"1", keep=1)
    await rotate(lab, b"2", VersionTerms(overlap_s=3600))
    await rotate(lab, b"3", VersionTerms(overlap_s=0))
    await run_placement(lab)
    assert get_version_states(lab) == {1: "destroyed", 2: "retired", 3: "primary"}


async def test_retiring_and_destroying_versions_is_audited(lab: ControlLab) -> None:
    await lab.create_secret("db", b"1", keep=1)
    for number in (b"2", b"3"):
        await rotate(lab, number)
        await run_placement(lab)
    details = [
        entry.detail
        for stream in lab.view.audit_streams
        async for link in read_chain(lab.store.engine, lab.store.keyring, stream)
        for entry in link.entries
        if entry.action == "secret.retire"
    ]
    assert details == ["db/1 retired", "db/2 retired, db/1 destroyed"]


async def test_rapid_rotations_retire_old_versions_without_waiting_for_periodic_cleanup(
    lab: ControlLab,
):
    await lab.create_secret("db", b"1", keep=1)
    for number in range(2, CROWDED + 3):
        await rotate(lab, str(number).encode(), VersionTerms(overlap_s=0))
    found = get_version_states(lab)
    assert list(found.values()).count("active") <= 2
    assert found[CROWDED + 2] == "primary"
    assert len(lab.view.secret_values) == list(found.values()).count("active") + 2


async def test_rotation_is_refused_if_too_many_old_versions_are_still_in_their_overlap_period(
    lab: ControlLab,
):
    await lab.create_secret("db", b"1", keep=1)
    for number in range(MAX_ACTIVE):
        await rotate(lab, b"x%d" % number, OVERLAP)
    with pytest.raises(Conflict, match="wait until an overlap ends"):
        await rotate(lab, b"y")
    assert get_version_states(lab)[MAX_ACTIVE + 1] == "primary"
    lab.clock.advance(600)
    await rotate(lab, b"y")


async def test_concurrent_rotations_on_two_managers_get_different_versions(
    lab: ControlLab, second: ControlLab
) -> None:
    await lab.create_secret("db", b"1", keep=1)
    await second.view.wait_for(lab.view.revision, 30)
    responses = await asyncio.gather(
        lab.secrets.rotate(lab.context(), "db", SecretBytes(b"a"), OVERLAP),
        second.secrets.rotate(second.context(), "db", SecretBytes(b"b"), OVERLAP),
    )
    assert sorted(int(str(response.body["version"])) for response in responses) == [2, 3]
    await lab.view.wait_for(second.view.revision, 30)
    assert get_version_states(lab) == {1: "active", 2: "active", 3: "primary"}


async def test_staged_rollout_keeps_the_old_version_beyond_its_overlap_period(lab: ControlLab):
    """A replaced secret version is normally retired when its overlap period ends. During a gradual
    rollout it must stay available, because tasks that are not updated yet still use it, and a
    rollback would need it.
    """
    await lab.join("n1")
    await lab.create_secret("db", b"1", keep=1)
    await lab.create_service("web", "db", update=UpdateDraft(canary=1))
    await run_placement(lab)
    await lab.versions.update(lab.context(), "db", VersionTerms(keep=0))
    await rotate(lab, b"2", VersionTerms(overlap_s=0))
    await run_placement(lab)
    await lab.versions.prune(lab.context(), "db", Prune(keep=0))
    assert get_version_states(lab) == {1: "active", 2: "primary"}
    assert read_value(lab, 1) == b"1"
