"""Tests that each check in `promises.py` accepts a correct cluster and detects a faulty cluster."""

from dataclasses import replace

import pytest

from tests.search.stories.model import (
    HOUR,
    Service,
)
from tests.search.stories.observations import advance_model, find_kinds, observe
from tests.search.stories.recovery import Recovery
from tests.search.stories.stage import build_initial_model

OWED = "version 1 of secret db must still be revoked: a service pins it"


@pytest.fixture
def model():
    return advance_model(build_initial_model(0.0), observe())


@pytest.fixture
def rotated(model):
    """A model in which the secret `db` was just rotated to the value "second".

    The old value stays valid for one hour.
    """
    model.secrets["db"].requests.append(None)
    return advance_model(model, after_rotation())


def after_rotation(now=0.0, **changes):
    return observe(now, ("first-db", "second"), **changes)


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
def test_each_deviation_from_the_model_yields_its_own_kind_of_violation(model, changes, kind):
    assert find_kinds(model, observe(**changes)) == {kind}


def test_updating_the_model_from_an_observation_leaves_the_original_model_unchanged(model):
    model.secrets["db"].requests.append(None)
    assert model.follow(after_rotation()).secrets["db"].value == "second"
    assert model.secrets["db"].value == "first-db"


def test_unrequested_rotation_is_a_violation(model):
    assert "wrong-primary" in find_kinds(model, after_rotation())


def test_generated_value_equal_to_the_old_value_is_a_violation(model):
    model.secrets["db"].requests.append(None)
    assert find_kinds(model, observe(db=("first-db", "first-db"))) == {"wrong-file"}


def test_skipped_scheduled_rotation_is_a_violation(model):
    model.secrets["db"].next_at = HOUR
    assert find_kinds(model, observe(2 * HOUR)) == {"rotation-not-started"}
    assert find_kinds(model, after_rotation(2 * HOUR)) == set()


def test_old_password_must_work_until_the_rotation_overlap_period_ends_and_no_longer(rotated):
    assert find_kinds(rotated, after_rotation(HOUR - 1, logins=["second"])) == {"revoked-early"}
    assert find_kinds(rotated, after_rotation(HOUR + 1, logins=["second"])) == set()
    assert find_kinds(rotated, after_rotation(HOUR + 1, findings=(OWED,))) == {"not-revoked"}


def test_revoked_password_that_works_again_is_a_violation(rotated):
    model = advance_model(rotated, after_rotation(2 * HOUR, logins=["second"]))
    assert find_kinds(model, after_rotation(2 * HOUR)) == {"revoked-password-returns"}


@pytest.mark.parametrize("obstacle", ["pin", "stopped Redis", "give-up"])
def test_status_must_report_that_revoking_an_old_password_was_postponed(rotated, obstacle):
    if obstacle == "pin":
        rotated.services["batch"] = Service("blue", (), {"db": None}, {"db": 1})
    rotated.redis_runs = obstacle != "stopped Redis"
    rotated.secrets["db"].versions[1].may_wait = obstacle == "give-up"
    of_another = (OWED.replace("db", "db-2"), OWED.replace("1", "7"))
    assert find_kinds(rotated, after_rotation(2 * HOUR, findings=(OWED,))) == set()
    assert find_kinds(rotated, after_rotation(2 * HOUR, findings=of_another)) == {
        "revocation-not-reported"
    }


def test_status_must_warn_if_redis_accepts_a_password_that_strongroom_does_not_manage(rotated):
    rotated.secrets["db"].add_unmanaged("extra")
    assert find_kinds(rotated, after_rotation(logins=["first-db", "second", "extra"])) == set()
    retired = after_rotation(2 * HOUR, logins=["second", "extra"])
    assert find_kinds(rotated, retired) == {"other-password-not-reported"}
    finding = "the account of secret db accepts other passwords"
    assert find_kinds(rotated, replace(retired, findings=(finding,))) == set()


def test_queued_rotation_must_start_when_overlap_period_of_previous_rotation_ends(rotated):
    rotated.secrets["db"].queued = True
    assert find_kinds(rotated, after_rotation(HOUR - 1)) == set()
    assert find_kinds(rotated, after_rotation(HOUR + 1, logins=["second"])) == {
        "rotation-not-started"
    }


def test_due_rotation_must_start_or_be_reported_as_overdue(
    rotated,
):
    """A rotation can be due while the password replaced by the last rotation is still valid."""
    overdue = after_rotation(HOUR / 2, report={"next_at": 1.0})
    assert find_kinds(rotated, overdue) == {"rotation-not-started"}
    rotated.redis_runs = False
    assert find_kinds(rotated, overdue) == {"overdue-not-reported"}
    finding = "the rotation of secret db is overdue"
    assert find_kinds(rotated, replace(overdue, findings=(finding,))) == set()


def test_status_must_report_a_rotation_that_cannot_reach_redis(model):
    model.redis_runs, model.secrets["db"].failing = False, True
    failing = observe(report={"step": "prepare", "failing": True})
    assert find_kinds(model, failing) == {"failure-not-reported"}
    finding = "secrets whose rotation failed: 1; see `strongroom secret ls`"
    assert find_kinds(model, replace(failing, findings=(finding,))) == set()


def test_compromised_value_stored_as_a_new_version_must_stay_flagged_as_compromised(model):
    model.secrets["db"].exposed = model.secrets["db"].marked = {"first-db"}
    model.secrets["db"].set_by_hand(2, "first-db", None, 0.0, 0.0)
    again = {"db": ("first-db", "first-db"), "findings": ("a node was evicted",)}
    assert find_kinds(model, observe(**again)) == {"exposure-not-reported"}
    assert find_kinds(model, observe(**again, report={"must_rotate": True})) == set()


def test_status_must_report_a_service_that_is_pinned_to_a_compromised_secret_version(rotated):
    rotated.secrets["db"].exposed = rotated.secrets["db"].marked = {"first-db"}
    rotated.services["export"] = Service("red", (), {"db": 1})
    assert find_kinds(rotated, after_rotation()) == {"exposure-not-reported"}
    revoked = after_rotation(logins=["second"])
    finding = "service export pins version 1 of secret db, which was revoked"
    of_another = (finding.replace("export", "batch"), finding.replace("1", "7"))
    assert find_kinds(rotated, replace(revoked, findings=of_another)) == {
        "revoked-pin-not-reported"
    }
    assert find_kinds(rotated, replace(revoked, findings=(finding,))) == set()


def test_status_must_report_a_service_that_is_pinned_to_a_leaked_version(rotated):
    rotated.services["export"] = Service("red", (), {"db": 1})
    assert find_kinds(rotated, after_rotation()) == set()
    rotated.secrets["db"].note_leak(certainly=True)
    assert find_kinds(rotated, after_rotation()) == {"leaked-pin-not-reported"}
    assert find_kinds(rotated, after_rotation(findings=("service export pins it",))) == set()


def test_model_demands_a_refusal_only_for_a_leaked_value_that_is_still_stored(model):
    secret = model.secrets["api-key"]
    secret.set_by_hand(2, "second", 0.0, 0.0, 0.0)
    assert not secret.may_refuse("first-api-key")
    secret.note_leak(certainly=True)
    assert secret.must_refuse("first-api-key", destroyed=frozenset())
    assert not secret.must_refuse("first-api-key", destroyed=frozenset({1}))
    assert not secret.may_refuse("second")


def test_model_does_not_choose_an_undone_secret_version_as_the_next_rollback_target(model):
    secret = model.secrets["api-key"]
    for number in (2, 3):
        secret.set_by_hand(number, f"typed-{number}", None, 0.0, 0.0)
    assert secret.before == 2
    secret.set_by_hand(2, "typed-2", 0.0, 0.0, 0.0)
    assert secret.before == 1


def test_status_output_must_include_the_name_of_a_failing_service(model):
    model.unhealthy_services.add("mailer")
    assert find_kinds(model, observe(findings=("failed: 1",))) == {"failing-service-not-named"}
    assert find_kinds(model, observe(findings=("service mailer fails",))) == set()


def test_status_must_ask_for_a_backup_after_a_key_change(model):
    model.is_backup_due = True
    assert find_kinds(model, observe()) == {"backup-not-due"}
    assert find_kinds(model, observe(findings=("a backup is due, because",))) == set()


def test_model_derives_permissions_from_grants_and_team_membership(model):
    model.grants["red", "blue"] = "use"
    assert model.allows("bob", "use", "blue")
    assert not model.allows("bob", "control", "blue")
    assert not model.allows("alice", "view", "red")
    model.removed_members.add("bob")
    assert not model.allows("bob", "view", "red")


@pytest.mark.parametrize(("seen_at", "valid_until"), [(3 * HOUR, 4 * HOUR), (2 * HOUR, 6 * HOUR)])
def test_model_predicts_when_a_replaced_password_expires_in_a_restored_cluster(
    model, seen_at, valid_until
):
    """The overlap period counts from the time at which the rotation was seen to be due."""
    model.recovery = Recovery({}, set(), set(), {})
    lost = {"lost": frozenset({("n1", "web", "api-key", 2)})}
    model = model.follow(observe(seen_at, **lost))
    model.now = 5 * HOUR
    model = model.follow(after_rotation(5 * HOUR, **lost))
    assert model.secrets["db"].versions[1].valid_until == valid_until


def test_overlap_of_a_queued_rotation_counts_from_when_it_was_free_to_begin(model):
    model.recovery = Recovery({}, set(), set(), {})
    model.secrets["db"].requests.append(None)
    lost = {"lost": frozenset({("n1", "web", "api-key", 2)})}
    model = model.follow(observe(2 * HOUR, **lost))
    model.now = 5 * HOUR
    model = model.follow(after_rotation(5 * HOUR, **lost))
    assert model.secrets["db"].versions[1].valid_until == 3 * HOUR
