"""A rollout can be named by its secret or service, or by a prefix of its id."""

import json
import re

from tests.harness.simulation.user import admin, cluster, enrol_operator

__all__ = ["admin", "cluster"]  # fixtures

SLOWLY = "--update-canary 1 --update-monitor 1h --detach --format json"


def start_rotation(admin, name="db", value=b"two"):
    return json.loads(admin.run_ok(f"secret rotate {name} {SLOWLY}", value))["rollout"]


def test_every_verb_takes_the_name_of_the_secret(cluster, admin):
    admin.run_ok("secret rotate db", b"good")
    rollout = start_rotation(admin)
    admin.run_ok("rollout pause db")
    assert admin.command("rollout resume") == f"rollout resume {rollout}"
    admin.run_failing(6, "rollout wait db")
    admin.run_ok("rollout resume db --detach")
    assert admin.inspect("rollout", "db")["state"] == "running"
    admin.run_ok("rollout rollback db")
    assert cluster.agents[0].read("web", "db") == b"good"

    admin.run_failing(1, "rollout rollback db")
    assert "is rolled_back" in admin.message
    assert cluster.agents[0].read("web", "db") == b"good"
    assert admin.inspect("rollout", "db")["id"] == rollout


def test_service_in_a_rotation_is_refused_with_that_rotation(cluster, admin):
    admin.run_ok("secret rotate db", b"good")
    admin.run_ok("secret create key", b"one")
    admin.run_ok("service create other --secret key")
    unrelated, rotation = start_rotation(admin, "key"), start_rotation(admin)
    for verb in ("pause", "resume", "rollback"):
        admin.run_failing(1, f"rollout {verb} web")
        assert f"{rotation} (secret db, running)" in admin.message
        assert unrelated not in admin.message
    admin.run_ok("rollout rollback db")
    assert cluster.agents[0].read("web", "db") == b"good"

    update = json.loads(admin.run_ok(f"service update other --uid 4711 {SLOWLY}"))
    admin.run_ok("rollout pause other")
    assert admin.inspect("rollout", update["rollout"])["state"] == "paused"


def test_prefix_of_an_id_needs_four_characters(admin):
    rollout = start_rotation(admin)
    admin.run_failing(1, f"rollout pause {rollout[:3]}")
    admin.run_ok(f"rollout pause {rollout[:4]}")
    assert admin.inspect("rollout", rollout)["state"] == "paused"


def test_name_with_the_form_of_an_id_is_found_too(admin):
    name = "productiondatabasepassword"
    admin.run_ok(f"service create {name} --secret db")
    assert admin.inspect("rollout", name)["name"] == name
    admin.run_failing(1, f"rollout inspect {'a' * 26}")


def test_name_of_both_a_secret_and_a_service_is_refused_with_the_candidates(admin):
    admin.run_ok("secret create key", b"one")
    admin.run_ok("service create db --secret key")
    rotation = start_rotation(admin)
    admin.run_failing(1, "rollout inspect db")
    assert f"{rotation} (secret db, running), " in admin.message
    assert "(service db, finished)" in admin.message
    admin.run_ok("rollout pause db")  # only one is unfinished

    update = json.loads(admin.run_ok(f"service update db --uid 4711 {SLOWLY}"))
    admin.run_failing(1, "rollout rollback db")
    assert set(re.findall(r"(\w{26}) \(s", admin.message)) == {rotation, update["rollout"]}
    assert admin.inspect("rollout", rotation)["state"] == "paused"


def test_hidden_rollout_is_neither_matched_nor_revealed(cluster, admin):
    bob = enrol_operator(cluster, admin, "bob")
    admin.run_ok("team create shop --member bob --grant team=shop:control")
    hidden = start_rotation(admin)
    errors = set()
    for name in ("db", hidden[:8], "nothing"):
        for verb in ("inspect", "pause"):
            bob.run_failing(1, f"rollout {verb} {name}")
            errors.add(bob.message)
    assert len(errors) == 1

    admin.run_ok("service create db --label team=shop")
    assert bob.inspect("rollout", "db")["what"] == "service"
