"""etcd is upgraded one minor version at a time, never downgraded, and needs a flag if untested."""

from pathlib import Path
from typing import Any

import pytest

from strongroom.cluster.engine.etcd_data import load_stored_cluster
from tests.harness.clusters.running import ManagerProcess, RunningCluster, empty_cluster, wait_until
from tests.harness.servers.etcd_versions import (
    expect_unlock_refusal,
    hash_files,
    require_etcd_version,
    restart_with_etcd,
    write_etcd_wrapper,
)


def add_manager(cluster: RunningCluster, program: Path) -> ManagerProcess:
    """Start an uninitialised manager that uses the etcd binary `program`."""
    name = f"m{len(cluster.managers) + 1}"
    manager = ManagerProcess(name, cluster.base / name, cluster.env, program)
    cluster.managers.append(manager)
    manager.start()
    return manager


def create_cluster(cluster: RunningCluster, program: Path, managers: int = 1) -> None:
    """Initialise `cluster` with the given number of managers, which all use the etcd binary
    `program`.
    """
    cluster.manager_flags = ("--etcd", str(program))
    cluster.initialise(managers)
    for manager in cluster.managers:
        del manager.argv[manager.argv.index("--etcd") :]
        manager.argv += cluster.manager_flags


def read_manager_states(manager: ManagerProcess) -> dict[str, str]:
    """Return the state of every manager, as reported by this manager's admin socket."""
    listed = manager.admin("GET", "/v1/managers").body["managers"]
    return {row["name"]: row["state"] for row in listed}


def read_etcd_findings(manager: ManagerProcess) -> str:
    """Return the warnings about etcd versions in this manager's status report, one per line."""
    findings = manager.admin("GET", "/admin/status").body["cluster"]["findings"]
    return "\n".join(finding["why"] for finding in findings if "runs etcd" in finding["why"])


def upgrade(cluster: RunningCluster, manager: ManagerProcess, program: Path, *flags: str) -> None:
    """Restart a manager with the etcd binary `program`, and unlock it."""
    restart_with_etcd(manager, program, *flags)
    manager.unlock(cluster.unlock_key)


def wait_for_data_version(cluster: RunningCluster, minor: tuple[int, int]) -> None:
    """Wait until every running manager's etcd data has the given (major, minor) version."""
    members = [
        manager.base / "data/engine/member" for manager in cluster.managers if manager.running
    ]
    wait_until(
        lambda: {load_stored_cluster(member).version for member in members} == {minor},
        f"the data are of etcd {minor}",
    )


def build_join_request(cluster: RunningCluster) -> dict[str, Any]:
    """Create a join token, and return the request body that tells a new manager to join `cluster`
    with it.
    """
    token = cluster.ok("POST", "/v1/tokens", {"role": "manager"})["token"]
    others = [manager.join for manager in cluster.managers if manager.running]
    return {"unlock_key": cluster.unlock_key, "token": token, "managers": others}


def test_manager_refuses_to_skip_or_downgrade_an_etcd_minor_version() -> None:
    """etcd must be upgraded one minor version at a time. A manager must refuse to skip a version
    both when it joins a cluster and while other managers still await their upgrade. Once all are
    upgraded, it must refuse the older version.
    """
    old, new = require_etcd_version("3.4"), require_etcd_version("3.5")
    with empty_cluster("etcd") as cluster:
        too_new = write_etcd_wrapper("3.6.14", cluster.base / "etcd-3.6")
        create_cluster(cluster, old)
        cluster.create_secret("before", b"x")
        request = build_join_request(cluster)
        first, second = cluster.managers[0], add_manager(cluster, too_new)

        last = second.admin_steps("/admin/join", request)[-1]
        assert "must not skip version 3.5" in last["error"]["message"]
        assert hash_files(second.base / "data") == {}
        restart_with_etcd(second, new)
        assert second.admin_steps("/admin/join", request)[-2:] == [
            {"step": "waiting until it is listed as ready"},
            {"done": True},
        ]
        for manager in (first, second):
            assert read_manager_states(manager) == {"m1": "ready", "m2": "ready"}

        wait_for_data_version(cluster, (3, 4))
        assert "the data stay at 3.4" in read_etcd_findings(second)
        # It has run 3.5, but the other manager has not.
        assert "first run etcd 3.5 on every" in expect_unlock_refusal(
            second, too_new, cluster.unlock_key
        )
        upgrade(cluster, second, new)
        upgrade(cluster, first, new)
        wait_for_data_version(cluster, (3, 5))
        assert "the data stay" not in read_etcd_findings(second)

        assert "install etcd 3.5 on this manager" in expect_unlock_refusal(
            first, old, cluster.unlock_key
        )
        untested = write_etcd_wrapper("3.8.1", cluster.base / "etcd-3.8")
        assert "`--allow-untested-etcd 3.8`" in expect_unlock_refusal(
            first, untested, cluster.unlock_key
        )
        first.argv += ["--allow-untested-etcd", "3.8"]
        assert "3.6 must not be skipped" in expect_unlock_refusal(
            first, untested, cluster.unlock_key
        )
        upgrade(cluster, first, new)
        cluster.create_secret("after", b"x")
        assert len(cluster.ok("GET", "/v1/secrets")["secrets"]) == 2


@pytest.mark.needs_root
def test_three_managers_upgrade_etcd_from_3_4_to_3_6() -> None:
    """The managers are restarted with a newer etcd one at a time, first 3.5 and then 3.6. After
    each restart, a rotated secret must still reach a node, even while another manager is down.
    """
    programs = {minor: require_etcd_version(minor) for minor in ("3.4", "3.5", "3.6")}
    with empty_cluster("etcd") as cluster:
        create_cluster(cluster, programs["3.4"], managers=3)
        agent = cluster.add_agent()
        for number in range(1_100):  # more than etcd's snapshot count
            cluster.create_secret(f"s{number}", b"x")
        cluster.create_service("app", 25_101, "s0")
        first, second, third = cluster.managers

        def upgrade_and_rotate(manager: ManagerProcess, minor: str) -> None:
            upgrade(cluster, manager, programs[minor])
            value = f"{manager.name} {minor}".encode()
            cluster.rotate("s0", value)
            assert agent.read("app", "s0") == value

        upgrade_and_rotate(first, "3.5")
        upgrade_and_rotate(second, "3.5")
        third.kill()
        assert "must not be skipped" in expect_unlock_refusal(
            first, programs["3.6"], cluster.unlock_key
        )
        upgrade_and_rotate(first, "3.5")
        assert "must not be skipped" in expect_unlock_refusal(
            third, programs["3.6"], cluster.unlock_key
        )
        upgrade_and_rotate(third, "3.5")
        wait_for_data_version(cluster, (3, 5))

        upgrade_and_rotate(first, "3.6")
        upgrade_and_rotate(first, "3.5")  # allowed until all have run 3.6
        for manager in cluster.managers:
            upgrade_and_rotate(manager, "3.6")
        wait_for_data_version(cluster, (3, 6))
        assert "install etcd 3.6" in expect_unlock_refusal(
            third, programs["3.5"], cluster.unlock_key
        )

        third.stop()
        cluster.ok("DELETE", f"/v1/managers/{third.name}")
        wait_until(lambda: third.name not in read_manager_states(first), "the third is removed")
        request = build_join_request(cluster)
        fourth = add_manager(cluster, programs["3.6"])
        assert fourth.admin_steps("/admin/join", request)[-1] == {"done": True}
        for manager in (first, second, fourth):
            assert read_manager_states(manager)[fourth.name] == "ready"
            assert manager.admin("GET", "/admin/status").body["cluster"]["secrets"] == 1_100
        cluster.rotate("s0", b"last")
        assert agent.read("app", "s0") == b"last"


def test_manager_upgrades_etcd_from_3_6_to_3_7() -> None:
    """Strongroom releases up to 0.7.0 ran etcd 3.7 only with `--allow-untested-etcd 3.7`. Existing
    installations may still pass that flag, so the test runs one manager with it and one without.
    """
    old, new = require_etcd_version("3.6"), require_etcd_version("3.7")
    with empty_cluster("etcd") as cluster:
        create_cluster(cluster, old)
        cluster.create_secret("before", b"x")
        (first,) = cluster.managers
        upgrade(cluster, first, new, "--allow-untested-etcd", "3.7")
        cluster.manager_flags = ("--etcd", str(new))
        cluster.join_manager(cluster.add_manager())
        cluster.create_secret("after", b"x")
        assert len(cluster.ok("GET", "/v1/secrets")["secrets"]) == 2
        assert "is not tested" not in read_etcd_findings(first)


def test_untested_etcd_version_runs_only_with_the_allow_untested_etcd_flag() -> None:
    with empty_cluster("etcd") as cluster:
        newest = require_etcd_version("3.7")
        untested = write_etcd_wrapper("3.8.0", cluster.base / "etcd-3.8", newest)
        create_cluster(cluster, newest)
        (manager,) = cluster.managers
        assert "`--allow-untested-etcd 3.8`" in expect_unlock_refusal(
            manager, untested, cluster.unlock_key
        )
        upgrade(cluster, manager, untested, "--allow-untested-etcd", "3.8")
        cluster.create_secret("after", b"x")
