"""Test staged rollouts on real nodes, with failing health checks, silent nodes and manager
crashes."""

import re
from collections.abc import Iterator
from typing import Any

import pytest

from tests.harness.clusters.command_line import CommandLine, open_admin_shell
from tests.harness.clusters.running import RunningCluster, running_cluster, wait_until

UID = 22_301
CHECK = (
    "--health-cmd", '["/bin/grep", "-q", "^good", "/run/secrets/credential"]',
    "--health-interval", "500ms", "--health-retries", "1", "--health-timeout", "5m",
)  # fmt: skip
POLICY = (
    "--update-canary", "1", "--update-parallelism", "1", "--update-monitor", "100ms",
    "--update-patience", "20m",
)  # fmt: skip


@pytest.fixture(scope="module")
def cluster() -> Iterator[RunningCluster]:
    """A running cluster with one manager and three agents."""
    with running_cluster(agents=3) as running:
        yield running


@pytest.fixture(scope="module")
def shell(cluster: RunningCluster) -> CommandLine:
    """An admin's shell for a cluster in which the service `app` runs on every node.

    The service's health check passes only if the value of its secret starts with `good`.
    """
    shell = open_admin_shell(cluster)
    shell.ok("secret", "create", "credential", "-", stdin=b"good 1")
    shell.ok(
        "service", "create", "app", "--secret", "credential", "--global", "--uid", str(UID),
        *CHECK, *POLICY, "--update-failure-action", "rollback",
    )  # fmt: skip
    return shell


def read_values(cluster: RunningCluster) -> list[bytes | None]:
    return [agent.read("app", "credential") for agent in cluster.agents]


def list_recipients(cluster: RunningCluster, version: int) -> set[str]:
    """Return the names of the nodes that were sent this version of the secret `credential`."""
    where = cluster.ok("GET", "/v1/secrets/credential/where")
    return {receipt["node"] for receipt in where["receipts"] if receipt["version"] == version}


def fetch_newest_rollout(shell: CommandLine) -> dict[str, Any]:
    return dict(shell.json("rollout", "ls")[0])


def test_healthy_rotation_updates_one_node_at_a_time(
    cluster: RunningCluster, shell: CommandLine
) -> None:
    output = shell.ok("secret", "rotate", "credential", "-", stdin=b"good 2")
    assert read_values(cluster) == [b"good 2"] * 3
    done = re.findall(r"^(n\d) \(service app\): done$", output, re.MULTILINE)
    assert sorted(done) == ["n1", "n2", "n3"]
    assert "version 2 on 3 of 3 nodes in " in output
    states = [line.split()[-1] for line in output.splitlines() if "(service app)" in line]
    assert states == ["released", "done"] * 3


def test_unhealthy_value_reaches_only_the_canary_and_is_rolled_back(
    cluster: RunningCluster, shell: CommandLine
) -> None:
    done = shell.run("secret", "rotate", "credential", "-", stdin=b"bad")
    assert done.code == 6, done
    assert "version 3 was rolled back: app on " in done.stderr
    assert "unhealthy: exit status 1" in done.stderr
    assert read_values(cluster) == [b"good 2"] * 3
    assert len(list_recipients(cluster, 3)) == 1
    versions = {
        version["number"]: version for version in shell.json("secret", "versions", "credential")
    }
    assert versions[2]["state"] == "primary"
    assert versions[3]["state"] == "retired"
    assert fetch_newest_rollout(shell)["state"] == "rolled_back"


def test_failed_rollout_pauses_until_an_operator_rolls_it_back(
    cluster: RunningCluster, shell: CommandLine
) -> None:
    shell.ok("service", "update", "app", "--update-failure-action", "pause")
    done = shell.run("secret", "rotate", "credential", "-", stdin=b"bad again")
    assert done.code == 6, done
    assert "is paused on 0 of 3 nodes: app on " in done.stderr
    assert sorted(value or b"" for value in read_values(cluster)) == [
        b"bad again",
        b"good 2",
        b"good 2",
    ]
    rollout = fetch_newest_rollout(shell)["id"]
    assert f"strongroom rollout resume {rollout}" in done.stderr
    assert "exit status 1" in shell.refused(6, "rollout", "resume", rollout)
    output = shell.ok("rollout", "rollback", rollout)
    assert "version 4 is rolled back" in output
    assert read_values(cluster) == [b"good 2"] * 3
    assert len(list_recipients(cluster, 4)) == 1


def test_rollout_paused_by_an_unresponsive_node_can_be_resumed(
    cluster: RunningCluster, shell: CommandLine
) -> None:
    stopped = cluster.agents[1]
    stopped.pause()
    try:
        done = shell.run(
            "secret", "rotate", "credential", "-", "--canary", "0", "--patience", "3s",
            "--parallelism", "0", "--on-failure", "pause", stdin=b"good 5",
        )  # fmt: skip
    finally:
        stopped.resume()
    assert done.code == 6, done
    assert f"app on {stopped.name}: its files are not in place" in done.stderr
    wait_until(
        lambda: read_values(cluster) == [b"good 5"] * 3, "the node that was stopped has caught up"
    )
    wait_until(lambda: _resume_and_check_finished(shell), "the change is on every node")


def _resume_and_check_finished(shell: CommandLine) -> bool:
    """Resume the newest rollout, and return whether it finished.

    On a busy machine, the rollout may time out and pause again instead.
    """
    shell.run("rollout", "resume", fetch_newest_rollout(shell)["id"])
    return bool(fetch_newest_rollout(shell)["state"] == "finished")


def test_service_update_that_fails_on_the_canary_is_rolled_back(
    cluster: RunningCluster, shell: CommandLine
) -> None:
    shell.ok("secret", "create", "further", "-", stdin=b"further")
    number = shell.json("service", "inspect", "app")["spec_number"]
    done = shell.run(
        "service", "update", "app", "--secret-add", "further", "--health-cmd", "/bin/false",
        "--update-failure-action", "rollback",
    )  # fmt: skip
    assert done.code == 6, done
    assert "was rolled back: app on " in done.stderr
    shown = shell.json("service", "inspect", "app")
    assert shown["spec_number"] == number + 2
    assert [reference["source"] for reference in shown["spec"]["references"]] == ["credential"]
    where = cluster.ok("GET", "/v1/secrets/further/where")
    assert len({receipt["node"] for receipt in where["receipts"]}) == 1
    wait_until(
        lambda: all(agent.read("app", "further") is None for agent in cluster.agents),
        "the file of the failed spec is gone",
    )


def test_rollout_stays_sequential_despite_a_manager_crash_at_every_step(
    cluster: RunningCluster, shell: CommandLine
) -> None:
    shell.ok("secret", "rotate", "credential", "-", "--detach", stdin=b"good 6")
    rollout = fetch_newest_rollout(shell)["id"]
    seen = [_fetch_rollout(cluster, rollout)]
    while not seen[-1]["done"]:
        _restart_manager(cluster)
        seen.append(_wait_for_next_step(cluster, rollout, seen[-1]["step"]))
    assert seen[-1]["state"] == "finished"
    assert all(_count_nodes_in_flight(state) <= 1 for state in seen)
    assert read_values(cluster) == [b"good 6"] * 3


def _fetch_rollout(cluster: RunningCluster, rollout: str) -> dict[str, Any]:
    return cluster.ok("GET", f"/v1/rollouts/{rollout}")


def _wait_for_next_step(cluster: RunningCluster, rollout: str, step: int) -> dict[str, Any]:
    """Wait until the rollout has moved on from step number `step`, and return its new status."""
    found: dict[str, Any] = wait_until(
        lambda: (
            (shown := cluster.ok("GET", f"/v1/rollouts/{rollout}?wait=10&after={step}"))["step"]
            != step
            and shown
        ),
        "the next manager takes the next step",
    )
    return found


def _count_nodes_in_flight(rollout: dict[str, Any]) -> int:
    if rollout["state"] != "running":
        return 0
    return sum(target["state"] == "released" for target in rollout["targets"])


def _restart_manager(cluster: RunningCluster) -> None:
    (manager,) = cluster.managers
    manager.kill()
    manager.start()
    cluster.unlock_all()
