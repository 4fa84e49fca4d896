"""Test three managers, of which one has a wrong clock that also affects its TLS library."""

import subprocess
from datetime import UTC, datetime, timedelta

import pytest

from tests.harness.clusters.command_line import open_admin_shell
from tests.harness.clusters.running import empty_cluster, wait_until
from tests.harness.host.faketime import build_faketime_environment

pytestmark = [pytest.mark.long, pytest.mark.needs_root]

HOURS_S, WEEKS_S = 2 * 3_600, 14 * 86_400


@pytest.fixture(scope="module")
def cluster():
    with empty_cluster(engine="etcd") as running:
        running.initialise(
            3, service_ttl_s=60.0
        )  # a rotation of an authority pauses for a share of it
        wrong = running.managers[2]
        wrong.env |= build_faketime_environment(running.base / "clock")
        restart(running, wrong)
        yield running


def restart(cluster, manager):
    manager.stop()
    manager.start()
    cluster.unlock_all()


def list_clock_problems(manager):
    findings = manager.admin("GET", "/admin/status").body["cluster"]["findings"]
    return [found["problem"] for found in findings if found["code"] == "clock_differs"]


def is_verified(mount):
    chain = mount / "tls.crt"
    argv = ["openssl", "verify", "-CAfile", mount / "ca.crt", "-untrusted", chain, chain]
    return subprocess.run(argv, capture_output=True, check=False).returncode == 0


@pytest.mark.parametrize(
    ("ahead_s", "from_start"),
    [(HOURS_S, False), (-WEEKS_S, True), (WEEKS_S, True), (-HOURS_S, False)],
)
def test_manager_with_a_wrong_clock_issues_valid_tokens_and_certificates(
    cluster, ahead_s, from_start
):
    right, _, wrong = cluster.managers
    shell, name = open_admin_shell(cluster), f"n{len(cluster.agents) + 1}"
    as_root = "--admin-socket", str(wrong.admin_socket)
    (cluster.base / "clock").write_text(f"{ahead_s:+d}")
    if from_start:
        restart(cluster, wrong)
    says = f"({abs(ahead_s) / 3_600} hours) {'ahead of' if ahead_s > 0 else 'behind'} the majority"
    for manager in (wrong, right):
        wait_until(lambda at=manager: says in "".join(list_clock_problems(at)), "status names it")

    shell.ok("operator", "renew", "admin", *as_root)
    for creator, judge in ((right, wrong), (wrong, right)):
        shell.ok(
            "token", "create", "--role", "worker", "--output", f"{name}-{judge.name}",
            "--admin-socket", str(creator.admin_socket),
        )  # fmt: skip
        agent = cluster._new_agent(f"{name}-{judge.name}", ())
        agent.join((shell.home / agent.name).read_text().strip(), [judge.join])
        cluster.agents.append(agent)
    agent = cluster.agents[-2]  # has its certificate from the wrong manager
    agent.start()
    wait_until(lambda: shell.json("node", "inspect", agent.name)["state"] == "ready", "it is ready")
    ends = [
        shell.json("node", "inspect", n.name)["certificate_expires_at"] for n in cluster.agents[-2:]
    ]
    first, second = map(datetime.fromisoformat, ends)
    assert abs(first - second) < timedelta(hours=1)
    assert first > datetime.now(UTC)
    shell.ok("service", "create", name, "--certificate", "--constraint", f"node.name=={agent.name}")
    assert is_verified(agent.mount(name))
    shell.ok("service", "rm", name)
    for joined in cluster.agents[-2:]:
        shell.ok("node", "rm", joined.name)
    agent.stop()

    # The manager has to renew its own certificate, and to load the new one.
    shell.ok("ca", "rotate", "control")
    shell.ok("token", "create", "--role", "worker", "--output", name)
    late = cluster._new_agent(name, ())
    late.join((shell.home / name).read_text().strip(), [wrong.join])
    shell.ok("node", "rm", name)
