"""A rotation fails if the new value crashes a Docker container that has `on-change-restart`."""

import json
import os
import re

import pytest

from tests.harness.clusters.running import wait_until

PROGRAM = "cat /run/secrets/pw; echo; grep -q bad /run/secrets/pw && sleep 2 && exit 3; sleep 600"


def start_container(machine, name, policy):
    """Create a secret, a service and a volume called `name`, and run `PROGRAM` with them."""
    machine.ok(f"strongroom secret create {name} -", "first")
    machine.ok(
        f"strongroom service create {name} --secret source={name},target=pw\n"
        f"docker volume create -d strongroom -o service={name} -o on-change-restart=true {name}\n"
        f"docker run -d --name {name} --restart {policy} --stop-timeout 0 --network none"
        f" -v {name}:/run/secrets {os.environ['BASE_IMAGE']} sh -c '{PROGRAM}'"
    )
    wait_until(lambda: "first" in machine.ok(f"docker logs {name}"), "it has started")


@pytest.mark.parametrize("policy", ["always", "no"])
def test_rotate_exits_6_if_the_container_crashes_and_next_rotation_succeeds(machine, policy):
    name = f"restart-{policy}"
    start_container(machine, name, policy)
    done = machine.run(f"printf bad | strongroom secret rotate {name} -")
    assert done.returncode == 6
    assert f"secret rollback {name} --to 1" in done.stderr
    machine.ok(f"strongroom secret rotate {name} -", "good")
    assert machine.state(name)["Running"] is (policy == "always")
    assert ("good" in machine.ok(f"docker logs {name}")) is (policy == "always")
    if policy == "always":
        assert_views_agree_after_an_urgent_rotation(machine, name)
    machine.ok(f"docker rm -f {name}")


def test_working_value_is_kept_until_a_container_without_a_restart_policy_runs_again(machine):
    name = "bad-day"
    start_container(machine, name, "no")
    assert machine.run(f"printf bad | strongroom secret rotate {name} -").returncode == 6
    # The container stays stopped, so these values neither fail nor prove anything.
    for value in ("bad-again", "bad-once-more"):
        done = machine.run(f"printf {value} | strongroom secret rotate {name} -")
        assert done.returncode == 0, done
    assert not machine.state(name)["Running"]

    machine.ok(f"strongroom secret rollback {name}")
    findings = fetch_findings(machine, name)
    assert findings.keys() == {"program_not_run", "notification_failed"}
    assert findings["program_not_run"]["level"] == "weak"

    # The other finding is the volume's, which names the container until it runs.
    (advice,) = re.findall(r"docker start \w+", findings["notification_failed"]["why"])
    machine.ok(advice)
    wait_until(lambda: not fetch_findings(machine, name), "the container has run for a while")
    assert machine.ok(f"docker logs {name}").split() == ["first", "bad", "first"]
    machine.ok(f"docker rm -f {name}")


def fetch_findings(machine, name):
    """Return what `status` reports about the service or secret `name`, by code."""
    return {
        finding["code"]: finding
        for finding in json.loads(machine.ok("strongroom status --format json"))["findings"]
        if any(named["name"] == name for named in finding["objects"])
    }


def assert_views_agree_after_an_urgent_rotation(machine, name):
    """Crash the container `name` by rotating its secret to a bad value with `--overlap 0s`. Assert
    that the exit code of `secret rotate` reports the failure, as do `service ps`, `service ls` and
    `status`.

    `harness.clusters.verdicts` checks the same on a simulated cluster; this check uses real Docker.
    """
    done = machine.run(f"printf bad-again | strongroom secret rotate {name} - --overlap 0s")
    wait_until(lambda: machine.ok(f"docker logs {name}").count("bad-again") > 1, "it has crashed")
    assert done.returncode == 6
    assert "rollback" not in done.stderr
    (task,) = json.loads(machine.ok(f"strongroom service ps {name} --format json"))
    assert task["state"] == "restart_failed"
    assert "1/1 (1 failing)" in machine.ok(f"strongroom service ls --filter name={name}")
    status = machine.run("strongroom status --check")
    assert status.returncode == 1
    assert f"service {name} does not run" in status.stdout
