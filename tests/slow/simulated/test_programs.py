"""Programs that restart on a password rotation can still log in to a real Redis."""

import math
import re
import time

import pytest

from tests.harness.clusters.running import wait_until
from tests.search.simulation.stage import new_stage

ROTATE = "secret rotate cache --generate"
FIRST = "first-cache"


@pytest.fixture
def stage():
    with new_stage(1) as stage:
        time.sleep(3)
        yield stage


@pytest.fixture
def replicas(stage):
    return [program for place, program in stage.programs.items() if place[1] == "shop"]


def assert_logins_work(stage, replicas):
    (password,) = {program.password for program in replicas}
    assert stage.redis.accepted_passwords("cache", [password]) == {password}
    assert not any(program.refused for program in replicas)


def test_default_rotation_timeout_is_long_enough_for_applications_that_restart_slowly(
    stage, replicas
):
    for program in replicas:
        program.drain_s = 28
    assert stage.run(f"{ROTATE} --timeout 5s").code == 4
    assert stage.run(ROTATE).code == 0
    assert_logins_work(stage, replicas)
    assert stage.run("secret rotate cookie", stdin="typed").code == 0
    assert stage.run("service update shop --update-parallelism 1").code == 0
    assert stage.run(ROTATE).code == 0
    assert_logins_work(stage, replicas)


def test_application_logins_keep_working_if_a_manager_or_agent_fails_during_a_rotation(
    stage, replicas
):
    for program in replicas:
        program.drain_s = 25
    for how, nodes in (("stopped", ["n2", "n3"]), ("stopped", []), ("isolated", [])):
        members = nodes or [stage.find_duty_holder()]
        assert stage.run(f"{ROTATE} --detach").code == 0
        time.sleep(3)
        for member in members:
            stage.fail(member, how)
        time.sleep(3 if nodes else 30)
        for member in members:
            stage.repair(member)
        time.sleep(40)
        assert_logins_work(stage, replicas)


def test_programs_can_log_in_although_their_nodes_were_offline_when_a_rotation_began(
    stage, replicas
):
    for node in ("n2", "n3"):
        stage.fail(node, "stopped")
    assert stage.run(ROTATE).code == 4
    time.sleep(60)
    for node in ("n2", "n3"):
        stage.repair(node)
    time.sleep(30)
    assert_logins_work(stage, replicas)


@pytest.mark.parametrize("attempts", [1, 2])
def test_rotation_that_crashes_an_application_fails_with_working_rollback_advice(
    stage, replicas, attempts
):
    for program in replicas:
        program.crashes_with = lambda password: password != FIRST
    for _ in range(attempts):
        done = stage.run(ROTATE)
        assert done.code == 6
        assert "version 1 is revoked" not in done.stdout
        assert "queued" not in done.stderr
    time.sleep(70)
    (way_back,) = re.findall("`strongroom (secret rollback .*)`", done.stderr)
    status = str(stage.call("GET", "/v1/status")["findings"])
    assert "version 1 of secret cache must still be revoked: a restarted program" in status
    assert way_back.removesuffix(" --context admin") in status
    assert stage.run(way_back).code == 0
    time.sleep(30)
    assert {program.password for program in replicas} == {FIRST}
    assert stage.redis.logs_in("cache", FIRST)
    assert "rotation failed" not in str(stage.call("GET", "/v1/status")["findings"])
    for program in replicas:
        program.crashes_with = lambda _password: False
        program.refused &= {FIRST}  # a rollback waits for no restart
    assert stage.run(ROTATE).code == 0
    assert_logins_work(stage, replicas)


def test_old_password_stays_valid_while_applications_crash_on_the_new_password(stage, replicas):
    for program in replicas:
        program.crashes_with = lambda password: password != FIRST
    assert stage.run(ROTATE).code == 6
    time.sleep(20)
    for _ in range(2):
        for node in ("n2", "n3"):
            stage.restart_agent(node, "lose_power")
        time.sleep(70)
        assert stage.redis.logs_in("cache", FIRST)
        assert "must still be revoked" in str(stage.call("GET", "/v1/status")["findings"])
    for program in replicas:
        program.crashes_with = lambda _password: False
    time.sleep(30)
    assert not stage.redis.logs_in("cache", FIRST)
    assert_logins_work(stage, replicas)


@pytest.mark.parametrize("works", [False, True])
def test_rotation_waits_for_crashed_applications_to_start_again(stage, replicas, works):
    for program in replicas:
        program.crashes_with = lambda password: password != FIRST
    assert stage.run(ROTATE).code == 6
    for node in ("n2", "n3"):
        stage.restart_agent(node, "lose_power")
    time.sleep(70)
    assert "shop does not run" in str(stage.call("GET", "/v1/status")["findings"])
    for program in replicas:
        program.restart_s = 15  # so that the rotation finds no `exec`
    wait_until(lambda: not any(program.password for program in replicas), "all have crashed")
    for program in replicas:
        program.crashes_with = lambda _password: not works
    assert stage.run(ROTATE).code == (0 if works else 6)
    assert stage.redis.logs_in("cache", FIRST) != works
    if works:
        assert_logins_work(stage, replicas)


def test_rotation_succeeds_but_revokes_nothing_if_a_program_never_finishes_restarting(
    stage, replicas
):
    replicas[0].drain_s = math.inf
    done = stage.run(ROTATE)
    assert done.code == 0
    assert stage.redis.logs_in("cache", FIRST)
    assert "a restart is under way" in done.stderr
