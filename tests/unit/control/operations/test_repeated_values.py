"""A rotation to the current value adds no version, and gives nobody a free guess of that value."""

import msgspec
import pytest

from strongroom.cluster.control.operations import secrets
from strongroom.cluster.control.operations.projects import Projects
from strongroom.cluster.control.rules.rollouts.rollouts import PolicyChange
from strongroom.cluster.control.rules.secrets import versions
from strongroom.cluster.protocol.api.projects import ProjectDraft
from strongroom.cluster.protocol.api.secrets import Rollback, VersionTerms
from strongroom.cluster.protocol.errors import Conflict, InvalidRequest, QuotaReached
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.records.members import LostVersion, NodeState
from strongroom.cluster.store.records.secrets import HookCheck, Revoked, RotationSchedule, value_id
from tests.unit.control.lab import DEPLOYER
from tests.unit.control.operations.rotating import (
    OVERLAP,
    get_version_states,
    read_value,
    run_placement,
)

URGENT = VersionTerms(overlap_s=0.0)


def get_secret(lab):
    return lab.view.secret_by_name("db").record


async def rotate(lab, value, *options):
    result = await lab.secrets.rotate(lab.context(DEPLOYER), "db", SecretBytes(value), *options)
    return result.body


@pytest.fixture
async def lab(lab):
    await lab.create_secret("db", b"first", team="red")
    return lab


async def test_rollback_after_a_retried_rotation_returns_to_the_value_before_it(lab):
    first = await rotate(lab, b"wrong")
    for _ in range(12):
        again = await rotate(lab, b"wrong")
        await run_placement(lab)
    assert "unchanged" not in first
    assert (again["unchanged"], again["version"], again["rollout"]) == (True, 2, first["rollout"])
    back = await lab.versions.rollback(lab.context(), "db", Rollback())
    assert read_value(lab, back.body["version"]) == b"first"


async def test_value_of_a_new_secret_is_recognised_although_it_has_no_rollout(lab):
    again = await rotate(lab, b"first")
    assert (again["version"], again["rollout"]) == (1, None)


@pytest.mark.parametrize("values", [[b"first\n"], [b"other", b"first"]])
async def test_value_that_is_not_exactly_the_current_one_adds_a_version(lab, values):
    for value in values:
        await rotate(lab, value)
    assert get_secret(lab).primary.number == 1 + len(values)


async def test_repetition_sets_an_expiry_and_keeps_it_if_it_names_none(lab):
    expires_at = lab.clock.now_s() + 3_600
    await rotate(lab, b"first", VersionTerms(expires_in_s=3_600))
    await rotate(lab, b"first")
    assert get_secret(lab).primary.expires_at == expires_at
    assert get_version_states(lab) == {1: "primary"}


async def test_routine_repetition_changes_no_overlap(lab):
    await rotate(lab, b"second", OVERLAP)
    before = get_secret(lab)
    lab.clock.advance(60)
    await rotate(lab, b"second", OVERLAP)
    assert get_secret(lab) == before


async def test_urgent_repetition_ends_every_overlap_and_bars_the_way_back(lab):
    await rotate(lab, b"second", OVERLAP)
    await rotate(lab, b"third", OVERLAP)
    await rotate(lab, b"third", URGENT)
    await run_placement(lab)
    assert get_version_states(lab) == {1: "retired", 2: "retired", 3: "primary"}
    assert not versions.has_leaked(get_secret(lab).primary)
    with pytest.raises(Conflict):
        await lab.versions.rollback(lab.context(), "db", Rollback())


async def test_revoked_value_is_stored_anew(lab):
    secret = get_secret(lab)
    revoked = msgspec.structs.replace(secret.primary, revoked=Revoked(1.0, HookCheck(True)))
    await lab.write(versions.with_version(secret, revoked))
    assert (await rotate(lab, b"first"))["version"] == 2
    assert get_secret(lab).primary.revoked is None


async def test_damaged_value_is_stored_anew(lab, stores):
    key = stores.key(Kind.SECRET_VALUE, value_id(get_secret(lab).id, 1))
    await lab.view.wait_for(await stores.put_raw(key, b"damaged"), 10)
    await rotate(lab, b"first")
    assert read_value(lab, 2) == b"first"


async def restore(lab):
    lab.clock.advance(60)
    now_s = int(lab.clock.now_s())
    cluster = lab.store.cluster
    await lab.write(msgspec.structs.replace(cluster, first_version=99, incarnation_counter=now_s))


@pytest.mark.parametrize(
    ("state", "lost_names", "version"),
    [
        (NodeState.READY, [], 1),
        (NodeState.READY, ["other"], 1),
        (NodeState.READY, ["db"], 99),
        (NodeState.READY, ["other"] * 100, 99),  # the list is cut short
        (NodeState.UNKNOWN, [], 99),
        (NodeState.DOWN, [], 99),
    ],
)
async def test_restored_value_is_stored_anew_once_if_a_node_may_have_a_lost_version(
    lab, state, lost_names, version
):
    """Only a newer version replaces a lost one on the nodes, even if the values are equal."""
    node = await lab.join("n1")
    await restore(lab)
    lost = tuple(LostVersion("a" * 26, 9, name) for name in lost_names)
    await lab.set_node_state(node, state, lost=lost)
    assert [(await rotate(lab, b"first"))["version"] for _ in range(2)] == [version, version]


async def test_restored_password_of_a_hook_is_stored_anew_when_an_admin_confirms_it(lab):
    """The hook may have changed it since the backup, and `status` warns until a new version."""
    schedule = RotationSchedule(0, "password", hook="party")
    await lab.write(msgspec.structs.replace(get_secret(lab), schedule=schedule))
    await restore(lab)
    done = await lab.secrets.rotate(lab.context(), "db", SecretBytes(b"first"), already_set=True)
    assert done.body["version"] == 99


@pytest.mark.threat("T-176")
@pytest.mark.parametrize("guess", [b"first", b"wrong"])
async def test_request_with_bad_options_is_refused_whatever_its_value(lab, guess):
    with pytest.raises(InvalidRequest):
        await rotate(lab, guess, VersionTerms(expires_at="2001-01-01"))
    with pytest.raises(InvalidRequest):
        await rotate(lab, guess, VersionTerms(), PolicyChange(canary=-1))


@pytest.mark.control("T-176", without="cluster/control/rules/rights/write_checks.py::check_write")
async def test_full_project_refuses_a_right_guess_like_a_wrong_one(lab, monkeypatch):
    draft = ProjectDraft(name="reds", label={"team": "red"}, max_bytes=5)
    await Projects(lab.requests).create(lab.context(), draft)
    for guess in (b"wrong", b"first"):
        with pytest.raises(QuotaReached):
            await rotate(lab, guess)
    monkeypatch.setattr(secrets, "check_write", lambda *_: None)
    assert (await rotate(lab, b"first"))["unchanged"]
