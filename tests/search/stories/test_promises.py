"""Tests that each check in `promises.py` accepts a correct cluster and detects a faulty cluster."""

from dataclasses import replace

import pytest

from tests.search.stories.model import (
    HOUR,
    Service,
)
from tests.search.stories.observations import advance_model, kinds, observation
from tests.search.stories.recovery import Recovery
from tests.search.stories.stage import initial_model

OWED = "version 1 of secret db must still be revoked: a service pins it"


@pytest.fixture
def model():
    return advance_model(initial_model(0.0), observation())


@pytest.fixture
def rotated(model):
    """A model in which the secret `db` was just rotated to "second", with a one-hour overlap."""
    model.secrets["db"].requests.append(None)
    return advance_model(model, after_rotation())


def after_rotation(now=0.0, **changes):
    return observation(now, ("first-db", "second"), **changes)


@pytest.mark.parametrize(
    ("changes", "kind"),
    [
        ({"files": {("n1", "web", "db"): "first-db\n"}}, "wrong-file"),
        ({"files": {("n1", "web", "db"): None}}, "wrong-file"),
        ({"files": {("n3", "web", "db"): "first-db"}}, "wrong-file"),
        ({"files": {("n1", "web", "api-key.previous"): "x"}}, "wrong-previous-file"),
        ({"logins": []}, "locked-out"),
        ({"logins": ["first-db", "unknown"]}, "other-password-not-reported"),
        ({"visible": {"alice": {"db", "api-key"}, "bob": {"db"}}}, "wrong-access"),
        ({"admitted": frozenset({"n1"})}, "evicted-node-admitted"),
        ({"ready_nodes": 2}, "node-not-ready"),
        ({"placed": ("n2",)}, "task-moved"),
        ({"distrust": ("n1 rejects n2",)}, "certificate-rejected"),
        ({"report": {"is_busy": True}}, "rotation-stuck"),
        ({"report": {"must_rotate": True}}, "false-exposure"),
        ({"report": {"next_at": 9 * HOUR}}, "schedule-lost"),
        ({"report": {"next_at": -1.0}}, "rotation-not-started"),
    ],
)
def test_each_difference_is_a_violation_of_its_kind(model, changes, kind):
    assert kinds(model, observation(**changes)) == {kind}


def test_following_leaves_the_model_as_it_was(model):
    model.secrets["db"].requests.append(None)
    assert model.follow(after_rotation()).secrets["db"].value == "second"
    assert model.secrets["db"].value == "first-db"


def test_a_rotation_that_nobody_requested_is_a_violation(model):
    assert "wrong-primary" in kinds(model, after_rotation())


def test_a_generated_value_must_be_new(model):
    model.secrets["db"].requests.append(None)
    assert kinds(model, observation(db=("first-db", "first-db"))) == {"wrong-file"}


def test_a_schedule_that_moves_on_without_a_rotation_is_a_violation(model):
    model.secrets["db"].next_at = HOUR
    assert kinds(model, observation(2 * HOUR)) == {"rotation-not-started"}
    assert kinds(model, after_rotation(2 * HOUR)) == set()


def test_the_old_password_works_during_its_overlap_and_not_after_it(rotated):
    assert kinds(rotated, after_rotation(HOUR - 1, logins=["second"])) == {"revoked-early"}
    assert kinds(rotated, after_rotation(HOUR + 1, logins=["second"])) == set()
    assert kinds(rotated, after_rotation(HOUR + 1, findings=(OWED,))) == {"not-revoked"}


def test_a_revoked_password_must_not_return(rotated):
    model = advance_model(rotated, after_rotation(2 * HOUR, logins=["second"]))
    assert kinds(model, after_rotation(2 * HOUR)) == {"revoked-password-returns"}


@pytest.mark.parametrize("obstacle", ["pin", "stopped Redis", "give-up"])
def test_a_revocation_that_has_to_wait_must_be_in_status(rotated, obstacle):
    if obstacle == "pin":
        rotated.services["batch"] = Service("blue", (), {"db": None}, {"db": 1})
    rotated.redis_runs = obstacle != "stopped Redis"
    rotated.secrets["db"].versions[1].may_wait = obstacle == "give-up"
    of_another = (OWED.replace("db", "db-2"), OWED.replace("1", "7"))
    assert kinds(rotated, after_rotation(2 * HOUR, findings=(OWED,))) == set()
    assert kinds(rotated, after_rotation(2 * HOUR, findings=of_another)) == {
        "revocation-not-reported"
    }


def test_another_password_must_be_in_status_after_the_next_revocation(rotated):
    rotated.secrets["db"].add_unmanaged("extra")
    assert kinds(rotated, after_rotation(logins=["first-db", "second", "extra"])) == set()
    retired = after_rotation(2 * HOUR, logins=["second", "extra"])
    assert kinds(rotated, retired) == {"other-password-not-reported"}
    finding = "the account of secret db accepts other passwords"
    assert kinds(rotated, replace(retired, findings=(finding,))) == set()


def test_a_queued_rotation_waits_for_the_overlap_and_no_longer(rotated):
    rotated.secrets["db"].queued = True
    assert kinds(rotated, after_rotation(HOUR - 1)) == set()
    assert kinds(rotated, after_rotation(HOUR + 1, logins=["second"])) == {"rotation-not-started"}


def test_a_schedule_waits_for_no_overlap_and_is_in_status_if_overdue(rotated):
    overdue = after_rotation(HOUR / 2, report={"next_at": 1.0})
    assert kinds(rotated, overdue) == {"rotation-not-started"}
    rotated.redis_runs = False
    assert kinds(rotated, overdue) == {"overdue-not-reported"}
    finding = "the rotation of secret db is overdue"
    assert kinds(rotated, replace(overdue, findings=(finding,))) == set()


def test_a_rotation_that_cannot_reach_redis_must_be_in_status(model):
    model.redis_runs, model.secrets["db"].failing = False, True
    failing = observation(report={"step": "prepare", "failing": True})
    assert kinds(model, failing) == {"failure-not-reported"}
    finding = "secrets whose rotation failed: 1; see `strongroom secret ls`"
    assert kinds(model, replace(failing, findings=(finding,))) == set()


def test_an_exposed_value_stays_marked_under_a_new_number(model):
    model.secrets["db"].exposed = model.secrets["db"].marked = {"first-db"}
    model.secrets["db"].set_by_hand(2, "first-db", None, 0.0, 0.0)
    again = {"db": ("first-db", "first-db"), "findings": ("a node was evicted",)}
    assert kinds(model, observation(**again)) == {"exposure-not-reported"}
    assert kinds(model, observation(**again, report={"must_rotate": True})) == set()


def test_a_pin_of_an_exposed_password_is_in_status_before_and_after_its_revocation(rotated):
    rotated.secrets["db"].exposed = rotated.secrets["db"].marked = {"first-db"}
    rotated.services["export"] = Service("red", (), {"db": 1})
    assert kinds(rotated, after_rotation()) == {"exposure-not-reported"}
    revoked = after_rotation(logins=["second"])
    finding = "service export pins version 1 of secret db, which was revoked"
    of_another = (finding.replace("export", "batch"), finding.replace("1", "7"))
    assert kinds(rotated, replace(revoked, findings=of_another)) == {"revoked-pin-not-reported"}
    assert kinds(rotated, replace(revoked, findings=(finding,))) == set()


def test_a_rollback_makes_the_version_before_its_target_the_previous_one(model):
    secret = model.secrets["api-key"]
    for number in (2, 3):
        secret.set_by_hand(number, f"typed-{number}", None, 0.0, 0.0)
    assert secret.before == 2
    secret.set_by_hand(2, "typed-2", 0.0, 0.0, 0.0)
    assert secret.before == 1


def test_a_failing_service_must_be_named_and_not_only_counted(model):
    model.unhealthy_services.add("mailer")
    assert kinds(model, observation(findings=("failed: 1",))) == {"failing-service-not-named"}
    assert kinds(model, observation(findings=("service mailer fails",))) == set()


def test_a_changed_key_must_make_status_ask_for_a_backup(model):
    model.is_backup_due = True
    assert kinds(model, observation()) == {"backup-not-due"}
    assert kinds(model, observation(findings=("a backup is due, because",))) == set()


def test_rights_follow_grants_and_membership(model):
    model.grants["red", "blue"] = "use"
    assert [model.allows("bob", level, "blue") for level in ("use", "control")] == [True, False]
    assert not model.allows("alice", "view", "red")
    model.removed_members.add("bob")
    assert not model.allows("bob", "view", "red")


@pytest.mark.parametrize(("seen_at", "valid_until"), [(3 * HOUR, 4 * HOUR), (2 * HOUR, 6 * HOUR)])
def test_rotation_that_was_due_after_a_restore_may_precede_a_jump(model, seen_at, valid_until):
    model.recovery = Recovery({}, set(), set(), {})
    lost = {"lost": frozenset({("n1", "web", "api-key", 2)})}
    model = model.follow(observation(seen_at, **lost))
    model.now = 5 * HOUR
    model = model.follow(after_rotation(5 * HOUR, **lost))
    assert model.secrets["db"].versions[1].valid_until == valid_until
