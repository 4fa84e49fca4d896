"""Tests the order of the planned mount actions, and which assignments the planner refuses."""

import msgspec
import pytest

from strongroom.agent.session.assignments import Mount, Publish, Remove, plan
from strongroom.cluster.protocol.wire import ServiceAssignment
from tests.harness.fakes.scripted_peer import build_service_assignment

RED = build_service_assignment("red", ("a", 1), uid=1000)
BLUE = build_service_assignment("blue", ("b", 1), uid=1001)


def index_by_id(*services: ServiceAssignment) -> dict[str, ServiceAssignment]:
    return {s.service_id: s for s in services}


def test_agent_applies_service_removals_before_updates_and_additions() -> None:
    green = build_service_assignment("green", ("c", 1), uid=RED.uid)
    rotated = build_service_assignment("blue", ("b", 2), uid=1001)
    made = plan([green, rotated], index_by_id(RED, BLUE), share_uid=False)
    assert made.actions == (Remove(RED), Publish(rotated, changed=True), Mount(green))


def test_two_services_cannot_share_a_uid_if_the_agent_creates_their_mounts() -> None:
    twin = msgspec.structs.replace(BLUE, uid=RED.uid)
    made = plan([twin, RED], index_by_id(RED), share_uid=False)
    assert made.actions == ()
    assert "same uid" in made.refused[twin.service_id]


def test_two_services_can_share_a_uid_on_operator_provided_volumes() -> None:
    twin = msgspec.structs.replace(BLUE, uid=RED.uid)
    assert plan([twin, RED], index_by_id(RED), share_uid=True).actions == (Mount(twin),)


def test_uid_of_an_existing_service_stays_taken_after_an_invalid_update() -> None:
    broken = msgspec.structs.replace(RED, uid=-1)
    thief = msgspec.structs.replace(BLUE, uid=RED.uid)
    made = plan([broken, thief], index_by_id(RED), share_uid=False)
    assert set(made.refused) == {RED.service_id, BLUE.service_id}
    assert made.actions == ()


def test_uid_change_remounts_service() -> None:
    moved = msgspec.structs.replace(RED, uid=1005)
    made = plan([moved], index_by_id(RED), share_uid=False)
    assert made.actions == (Remove(RED), Mount(moved))


@pytest.mark.parametrize("target", ["..", "../x", "a/b", "..data", ".hidden", "", "a\0b", "-rf"])
def test_unsafe_target_file_name_is_refused(target: str) -> None:
    file = msgspec.structs.replace(RED.files[0], target=target)
    evil = msgspec.structs.replace(RED, files=(file,))
    assert plan([evil], {}, share_uid=False).actions == ()
    assert plan([RED], {}, share_uid=False).actions == (Mount(RED),)


@pytest.mark.parametrize("name", ["../red", "red/x", "", "RED", "..", "a" * 64])
def test_invalid_service_name_is_refused(name: str) -> None:
    evil = msgspec.structs.replace(RED, name=name)
    assert plan([evil], {}, share_uid=False).actions == ()


def test_setuid_mode_is_refused() -> None:
    file = msgspec.structs.replace(RED.files[0], mode=0o4555)
    made = plan([msgspec.structs.replace(RED, files=(file,))], {}, share_uid=False)
    assert made.actions == ()


def test_assignment_with_colliding_file_names_is_refused() -> None:
    files = (RED.files[0], msgspec.structs.replace(RED.files[0], secret_id="other"))
    made = plan([msgspec.structs.replace(RED, files=files)], {}, share_uid=False)
    assert "share a target" in made.refused[RED.service_id]
