"""Which spec a service keeps for a rollback, and what that means for rights and secrets."""

import pytest

from strongroom.cluster.control.operations.teams import Teams
from strongroom.cluster.control.rules.rollouts.good_settings import SETTLED_S
from strongroom.cluster.protocol.api.service_specs import HealthDraft, UpdateDraft
from strongroom.cluster.protocol.api.teams import TeamDraft
from strongroom.cluster.protocol.errors import Conflict
from tests.unit.control.lab import ADMIN, DEPLOYER, build_service_draft

RED = {"team": "red"}


async def update(fleet, secret, *, by=ADMIN, **fields):
    draft = build_service_draft("app", secret, is_global=True, **fields)
    await fleet.lab.services.update(fleet.lab.context(by), "app", draft)
    await fleet.run_placement()


async def update_and_fail(fleet, secret, **fields):
    await update(fleet, secret, **fields)
    await fleet.report(error="no space")


@pytest.fixture
async def good(fleet):
    """The spec with which `app` works. It has the secret `db`, which only admins may use."""
    await fleet.set_up(UpdateDraft(), labels=RED)
    await fleet.lab.create_secret("other", **RED)
    return fleet.service.spec


async def test_secret_of_the_kept_spec_is_removed_only_with_the_rollback(fleet, lab, good):
    for gid in (20_007, 20_008):
        await update_and_fail(fleet, "other", gid=gid, labels=RED)
    assert fleet.service.previous_spec == good
    with pytest.raises(Conflict, match="--drop-rollback"):
        await lab.secrets.remove(lab.context(), "db")
    await lab.secrets.remove(lab.context(), "db", drop_rollback=True)
    assert "kept_spec_number" not in lab.services.inspect(ADMIN, "app")
    failed = fleet.service.spec
    await update(fleet, "other", labels=RED, logs=True)
    assert fleet.service.previous_spec == failed


async def test_spec_without_a_result_does_not_replace_one_that_worked(fleet, good):
    for gid in (20_007, 20_008):
        await update(fleet, "db", gid=gid, labels=RED)
    assert fleet.service.previous_spec == good
    await fleet.report()
    working = fleet.service.spec
    await update(fleet, "db", labels=RED, logs=True)
    assert fleet.service.previous_spec == working


@pytest.mark.parametrize(("after_s", "is_blamed"), [(60.0, True), (2 * SETTLED_S, False)])
async def test_check_that_begins_to_fail_much_later_says_nothing_about_the_spec(
    fleet, good, after_s, is_blamed
):
    await update(fleet, "db", labels=RED, health=HealthDraft(process=True))
    for _ in range(3):
        await fleet.report(healthy=True)
    checked = fleet.service.spec
    await fleet.report(healthy=False, health_at=fleet.service.updated_at + after_s)
    await update(fleet, "other", labels=RED)
    assert fleet.service.previous_spec == (good if is_blamed else checked)


@pytest.mark.threat("T-101")
@pytest.mark.usefixtures("good")
async def test_failures_do_not_keep_the_way_back_to_a_former_team_open(fleet, lab):
    await Teams(lab.requests).create(
        lab.context(), TeamDraft(name="red", grants={"team=red": "use"})
    )
    for gid in (20_007, 20_008):
        await update_and_fail(fleet, "db", gid=gid, labels={"team": "blue"})
    await lab.services.rollback(lab.context(), "app")
    assert fleet.service.spec.labels == {"team": "blue"}


@pytest.mark.threat("T-102")
@pytest.mark.usefixtures("good")
async def test_deployers_failing_update_does_not_bring_back_a_secret_that_an_admin_took(fleet):
    await update_and_fail(fleet, "other", labels=RED)
    policy = UpdateDraft(on_failure="rollback")
    await update_and_fail(fleet, "other", by=DEPLOYER, labels=RED, logs=True, update=policy)
    assert not fleet.service.spec.logs, "the update was rolled back"
    assert [reference.source for reference in fleet.service.spec.references] == ["other"]


@pytest.mark.threat("T-63")
async def test_kept_spec_loses_an_account_that_the_service_has_lost(fleet, lab):
    await fleet.set_up(UpdateDraft(), account="postgres")
    await update_and_fail(fleet, "db", account="")
    await update(fleet, "db", logs=True, update=UpdateDraft(canary=1))
    assert fleet.service.kept_spec_number == 1
    assert {held.spec.account for _, held in lab.view.holds.earlier_specs()} == {""}
