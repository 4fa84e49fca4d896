"""A routine rotation revokes no password that a program or node is known to use."""

import asyncio

import pytest
from msgspec.structs import replace

from strongroom.cluster.control.operations.secrets import SecretVersions
from strongroom.cluster.control.rules.rotations import holders, reports, revocations
from strongroom.cluster.protocol.api.secrets import Rollback
from strongroom.cluster.protocol.errors import Conflict
from strongroom.cluster.protocol.holders import MAX_HELD, UNKNOWN_VERSION
from strongroom.cluster.protocol.notices import RESTARTING, SIGNAL_WAITS
from strongroom.cluster.store.records.deliveries import ReceiptRecord, receipt_id
from strongroom.cluster.store.records.members import Availability, NodeState
from strongroom.cluster.store.records.services import HeldVersion
from tests.unit.control.lab import ADMIN, DEPLOYER
from tests.unit.control.rotation_lab import EVERY_S
from tests.unit.control.rules.agent_reports import is_revoked, report, rotate, update_service
from tests.unit.control.rules.owners import BLUE, RED, add_teams, expose, let_owner_decide

PROGRAM = "sh (process 7)"


def hold(rotating, version=1, secret_id=None):
    return (HeldVersion(secret_id or rotating.secret.id, version, PROGRAM),)


def list_held(rotating):
    return {
        owed["version"]: [(row["node"], row["why"]) for row in owed["holders"]]
        for owed in rotating.inspect_rotation()["revocations"]
    }


async def deliver_first_version(rotating, node_id):
    lab, secret_id = rotating.control, rotating.secret.id
    service_id = lab.view.service_by_name("web").record.id
    key = {"secret_id": secret_id, "version": 1, "node_id": node_id, "service_id": service_id}
    await lab.write(
        ReceiptRecord(id=receipt_id(**key), **key, issued_at=1.0, issued_by="m1", acked_at=1.0)
    )


async def lose_second_node(rotating, **spec):
    """Give version 1 to a task on a new node `n2`, and mark that node as down."""
    lab = rotating.control
    node_id = await lab.join("n2")
    await update_service(rotating, **(spec or {"global_": True}))
    await deliver_first_version(rotating, node_id)
    await lab.set_node_state(node_id, NodeState.DOWN)
    return node_id


@pytest.mark.parametrize(
    ("notice", "why"), [(RESTARTING, "restarting"), (SIGNAL_WAITS, "not_notified")]
)
async def test_old_password_outlasts_a_slow_switch(rotating, notice, why):
    await rotate(rotating, notice)
    await report(rotating, notice, after_s=3600)
    assert b"first" in rotating.party.accepted
    assert (rotating.rotation.step, list_held(rotating)) == ("done", {1: [("n1", why)]})
    await report(rotating, "")
    assert is_revoked(rotating)
    assert rotating.findings() == []


async def test_program_with_a_variable_keeps_its_own_password_and_no_other(rotating):
    for _ in range(3):
        await rotate(rotating, "", held=hold(rotating))
        assert rotating.party.accepted == {b"first", rotating.value()}
    (finding,) = rotating.findings()
    assert "service web on node n1" in finding
    assert PROGRAM in finding
    await report(rotating, "")
    assert is_revoked(rotating)


async def test_old_value_of_another_secret_delays_nothing(rotating):
    await rotate(rotating, "", held=hold(rotating, secret_id="other"))
    assert is_revoked(rotating)


@pytest.mark.parametrize("case", ["unknown version", "list was cut"])
async def test_program_whose_version_is_not_known_holds_every_one(rotating, case):
    held = hold(rotating, UNKNOWN_VERSION)
    if case == "list was cut":
        held = hold(rotating, secret_id="other") * MAX_HELD
    for _ in range(2):
        await rotate(rotating, "", held=held)
    assert list(list_held(rotating)) == [1, 2]


@pytest.mark.parametrize("end", ["drain", "remove", "remove service"])
async def test_node_that_is_down_keeps_its_password_until_it_is_given_up(rotating, end):
    lab = rotating.control
    node_id = await lose_second_node(rotating)
    for _ in range(2):
        await rotating.start()
        await rotating.carry_out()
        assert rotating.party.accepted == {b"first", rotating.value()}
    assert list_held(rotating) == {1: [("n2", "node_down")]}
    if end == "drain":
        await lab.write(replace(lab.view.nodes[node_id].record, availability=Availability.DRAIN))
    elif end == "remove":
        await lab.nodes.remove(lab.context(), "n2")
    else:
        await lab.services.remove(lab.context(), "web")
    await rotating.duty().round()
    assert is_revoked(rotating)


async def test_moving_a_task_off_a_node_that_is_down_does_not_end_the_wait(rotating):
    lab = rotating.control
    await deliver_first_version(rotating, rotating.node_id)
    await lab.set_node_state(rotating.node_id, NodeState.DOWN)
    first, rotating.node_id = rotating.node_id, await lab.join("n2")
    duty = lab.duty()
    for _ in range(2):
        await lab.run_rounds(duty)
        lab.clock.advance(600)
    assert lab.get_placed_nodes("web") == {"n2"}
    await rotating.start()
    await rotating.carry_out()
    assert list_held(rotating) == {1: [("n1", "node_down")]}
    await lab.set_node_state(first, NodeState.READY)
    assert list_held(rotating) == {1: [("n1", "moved")]}


@pytest.mark.threat("T-198")
@pytest.mark.parametrize("reason", ["urgent", "exposed"])
async def test_holder_does_not_keep_a_password_that_has_leaked(rotating, reason):
    await rotate(rotating, "", held=hold(rotating))
    if reason == "exposed":
        first = replace(rotating.secret.versions[0], exposed_at=1.0)
        secret = replace(rotating.secret, versions=(first, *rotating.secret.versions[1:]))
        await rotating.control.write(secret)
        await report(rotating, "", held=hold(rotating))
    else:
        await rotate(rotating, "", held=hold(rotating), overlap_s=0.0)
    assert is_revoked(rotating)


@pytest.mark.threat("T-198")
@pytest.mark.parametrize(("labels", "ends_wait"), [(RED, True), (BLUE, False)])
async def test_owner_overrules_only_the_holders_of_other_teams(rotating, labels, ends_wait):
    lab = rotating.control
    await add_teams(lab)
    await lab.write(replace(rotating.secret, labels=BLUE))
    await update_service(rotating, labels=labels)
    await rotate(rotating, "", held=hold(rotating))
    assert not is_revoked(rotating)
    await let_owner_decide(lab)
    await report(rotating, "", held=hold(rotating))
    assert is_revoked(rotating) is ends_wait


@pytest.mark.threat("T-198")
async def test_held_passwords_do_not_pile_up_without_limit(rotating, monkeypatch):
    monkeypatch.setattr(revocations, "MAX_PENDING", 2)
    held = hold(rotating, UNKNOWN_VERSION)
    for _ in range(2):
        await rotate(rotating, "", held=held)
    with pytest.raises(Conflict):
        await rotating.start()
    await rotate(rotating, "", held=held, overlap_s=0.0)
    assert is_revoked(rotating)


async def test_holder_that_the_caller_may_not_see_is_only_counted(rotating):
    await rotate(rotating, "", held=hold(rotating))
    lab = rotating.control
    backlog = reports.backlog_response(lab.view, rotating.secret, lab.clock.now_s(), DEPLOYER)
    (owed,) = backlog["revocations"]
    assert (owed["state"], owed["holders"]) == ("held", [])
    assert "web" not in owed["reason"]


@pytest.fixture
async def one_password(rotating, monkeypatch):
    """A hook that replaces the account's only password, which a node that is down still uses."""
    monkeypatch.setattr(type(rotating.party), "has_one_password", lambda _self, _name: True)
    return await lose_second_node(rotating)


async def test_only_password_is_not_replaced_under_a_holder(rotating, one_password):
    for _ in range(2):
        with pytest.raises(Conflict, match="service web on node n2"):
            await rotating.start(generator="password")
    assert not rotating.control.view.rotations.values()
    await rotating.control.set_node_state(one_password, NodeState.READY)
    await rotating.start(generator="password")


async def test_rotation_waits_for_the_report_that_a_program_has_just_stopped(rotating, monkeypatch):
    lab = rotating.control
    monkeypatch.setattr(type(rotating.party), "has_one_password", lambda _self, _name: True)
    await deliver_first_version(rotating, rotating.node_id)
    await report(rotating, "")
    (status,) = lab.view.task_statuses.values()
    await lab.write(replace(status.record, fixed_programs={PROGRAM: ()}))
    with pytest.raises(Conflict, match="stop the program"):
        await rotating.start(generator="password")
    started = asyncio.create_task(rotating.start(generator="password"))
    await asyncio.sleep(0.2)
    await lab.write(status.record)
    await started
    assert len(lab.view.rotations.values()) == 1


@pytest.mark.threat("T-198")
@pytest.mark.usefixtures("one_password")
@pytest.mark.parametrize("reason", ["urgent", "exposed"])
async def test_only_password_is_replaced_under_a_holder_if_it_has_leaked(rotating, reason):
    if reason == "exposed":
        await expose(rotating.control)
    await rotating.start(generator="password", overlap_s=0.0 if reason == "urgent" else None)
    await rotating.carry_out()
    assert is_revoked(rotating)


async def test_rollback_to_the_only_password_is_refused_while_its_revocation_waits(rotating):
    lab = rotating.control
    await rotate(rotating, RESTARTING)
    await report(rotating, RESTARTING, after_s=3600)
    versions = SecretVersions(lab.requests, lab.entropy, lambda _hook: True)
    with pytest.raises(Conflict):
        await versions.rollback(lab.context(), "db", Rollback())
    await lab.versions.rollback(lab.context(), "db", Rollback())  # with a second password


async def test_schedule_waits_for_a_missing_hook_if_that_might_lock_a_holder_out(rotating):
    await lose_second_node(rotating)
    rotating.party.kind = ""
    rotating.control.clock.advance(EVERY_S + 1)
    await rotating.carry_out(step_s=10)
    assert rotating.party.actions() == []
    lab = rotating.control
    (finding,) = reports.findings(
        lab.view, ADMIN, lab.clock.now_s(), rotating.party.count_usable_passwords
    )
    assert "its hook party is missing or unusable" in finding["why"]
    rotating.party.kind = "redis"
    await rotating.carry_out(step_s=10)
    assert rotating.secret.primary.number == 2


async def test_schedule_that_would_lock_a_holder_out_waits_and_is_reported(rotating, one_password):
    lab = rotating.control
    lab.clock.advance(EVERY_S + 1)
    await rotating.carry_out(step_s=10)
    assert rotating.party.actions() == []
    (finding,) = reports.findings(
        lab.view, ADMIN, lab.clock.now_s(), rotating.party.count_usable_passwords
    )
    assert (finding["code"], finding["level"]) == ("rotation_overdue", "unhealthy")
    assert "service web on node n2" in finding["why"]
    await lab.nodes.remove(lab.context(), "n2")
    await rotating.carry_out(step_s=10)
    assert rotating.secret.primary.number == 2
    assert not any(holders.list_left_behind(lab.view, rotating.secret))
