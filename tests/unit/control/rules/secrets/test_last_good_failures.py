"""A version that was reported as failed is not advised until a program has worked with it."""

import pytest

from strongroom.cluster.control.rules.rollouts import outcomes
from strongroom.cluster.control.rules.rollouts.rollouts import PolicyChange
from strongroom.cluster.control.rules.secrets.last_good import find_protected
from strongroom.cluster.protocol.api.secrets import Rollback, VersionTerms
from strongroom.cluster.protocol.notices import (
    NOT_RESTARTED,
    NOT_RUN,
    OLD_ENVIRONMENT,
    RESTART_ADVICE,
    RESTART_FAILED,
    join_notices,
    read_notice,
)
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.store.records.services import with_notice
from tests.unit.control.lab import ADMIN
from tests.unit.control.rotation_lab import RotationLab
from tests.unit.control.rules.agent_reports import report, rotate, update_service


@pytest.fixture
async def db(lab):
    rotating = RotationLab(lab)
    await rotating.initialise(hook="")
    await lab.versions.update(lab.context(), "db", VersionTerms(keep=5))
    return rotating


async def rotate_later(db, notice, **draft):
    db.control.clock.advance(1)
    await rotate(db, notice, **draft)


async def crash_late(db, **draft):
    await rotate_later(db, "", **draft)
    await report(db, RESTART_FAILED, after_s=4)


def get_suggestion(db):
    return db.control.versions.list(ADMIN, "db").get("rollback_version")


@pytest.mark.parametrize("later", [RESTART_FAILED, NOT_RUN, ""])
async def test_plain_rollback_skips_a_version_that_crashed_after_its_rollout_ended(db, later):
    await crash_late(db)
    await rotate_later(db, later)
    assert get_suggestion(db) != 2
    done = await db.control.versions.rollback(db.control.context(), "db", Rollback())
    assert done.body["version"] == 1


async def test_late_crash_is_remembered_while_no_program_runs(db):
    await crash_late(db)
    await report(db, NOT_RUN, after_s=3600)
    await rotate_later(db, "")
    assert get_suggestion(db) != 2


async def test_failed_version_is_not_advised_after_a_second_try_in_which_nothing_ran(db):
    await crash_late(db)
    await rotate_later(db, "")
    await db.control.versions.rollback(db.control.context(), "db", Rollback(version=2))
    await report(db, NOT_RUN, after_s=1)
    await rotate_later(db, "")
    assert get_suggestion(db) != 2


async def test_running_duty_sees_a_crash_after_it_has_finished_with_the_rollout(db):
    lab = db.control
    await rotate_later(db, "")
    duty = lab.duty()
    await lab.run_rounds(duty)
    for notice, protected in ((RESTART_FAILED, 1), ("", None), (RESTART_FAILED, 1), ("", None)):
        (status,) = lab.view.task_statuses.values()
        await lab.write(with_notice(status.record, read_notice(notice)))
        lab.clock.advance(1)
        await lab.run_rounds(duty)
        assert find_protected(lab.view, db.secret) == protected
        assert lab.view.rollouts[db.rotation.rollout].record.targets[0].owes_proof == bool(notice)


async def test_version_is_advised_again_once_its_program_has_recovered(db):
    await crash_late(db)
    await report(db, "", after_s=30)
    await rotate_later(db, RESTART_FAILED)
    assert get_suggestion(db) == 2


async def test_crash_after_a_later_update_is_not_blamed_on_the_version(db):
    await rotate_later(db, "")
    db.control.clock.advance(5)
    await update_service(db, labels={"tier": "front"})
    await report(db, RESTART_FAILED)
    assert find_protected(db.control.view, db.secret) is None


@pytest.mark.parametrize("canary", [0, 1])
async def test_failed_version_is_not_advised_although_the_one_before_it_has_leaked(db, canary):
    lab = db.control
    await crash_late(db, overlap_s=0.0)
    lab.clock.advance(1)
    staged = PolicyChange(canary=canary)
    done = await lab.secrets.rotate(lab.context(), "db", SecretBytes(b"next"), policy=staged)
    await report(db, RESTART_FAILED if canary else "")
    assert get_suggestion(db) is None
    assert outcomes.is_before_unfit(lab.view, lab.view.rollouts[done.body["rollout"]].record)


async def test_failed_version_is_advised_after_it_has_worked_in_a_second_try(db):
    lab = db.control
    await crash_late(db)
    await rotate_later(db, "")
    await lab.versions.rollback(lab.context(), "db", Rollback(version=2))
    await report(db, "", after_s=1)
    await rotate_later(db, RESTART_FAILED)
    assert get_suggestion(db) == 2


@pytest.mark.parametrize("canary", [0, 1])
async def test_rotation_does_not_take_the_blame_for_an_update_that_crashed(db, canary):
    lab = db.control
    await rotate_later(db, "")
    lab.clock.advance(5)
    await update_service(db, labels={"tier": "front"})
    await report(db, RESTART_FAILED)
    lab.clock.advance(5)
    staged = PolicyChange(canary=canary)
    await lab.secrets.rotate(lab.context(), "db", SecretBytes(b"good"), policy=staged)
    await report(db, RESTART_FAILED)
    (service,) = lab.view.services.values()
    assert outcomes.find_suspect(lab.view, service.record).service_id == service.record.id


async def test_long_notice_still_protects_the_version_of_a_container_that_was_not_restarted(db):
    programs = ", ".join(f"worker-{number} (process 1234{number})" for number in range(12))
    await rotate_later(
        db, join_notices(f"{OLD_ENVIRONMENT} {programs}", RESTART_ADVICE, NOT_RESTARTED)
    )
    assert find_protected(db.control.view, db.secret) == 1
