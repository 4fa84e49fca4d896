"""Move the clock until certificates are invalid, then run the commands that the errors suggest."""

import re
import shlex

import pytest

from tests.harness.clusters.command_line import open_admin_shell
from tests.harness.clusters.running import running_cluster, wait_until
from tests.harness.host.faketime import ONLY_THE_DATE, require_faketime

pytestmark = pytest.mark.long


def build_faketime_env(offset):
    library = str(require_faketime())
    return {"LD_PRELOAD": library, "FAKETIME": offset, **ONLY_THE_DATE}


def restart_manager(cluster, offset):
    (manager,) = cluster.managers
    manager.stop()
    manager.env |= build_faketime_env(offset)
    manager.start()
    cluster.unlock_all()


def test_an_admin_replaces_a_certificate_that_is_not_valid_yet():
    with running_cluster(agents=0) as cluster:
        admin = open_admin_shell(cluster)
        socket = ("--admin-socket", str(cluster.managers[0].admin_socket))
        restart_manager(cluster, "+2h")
        admin.ok("operator", "renew", "admin", *socket)
        restart_manager(cluster, "+0h")
        message = admin.refused(3, "secret", "ls")
        begins, _, now = re.findall(r"[\d-]+T[\d:]+Z", message)
        assert now < begins
        (own,) = re.findall("`strongroom ([^`]*)`", message)
        (of_root,) = re.findall('"strongroom ([^"]*)"', message)
        admin.ok(*own.split(), stdin=admin.ok(*of_root.split(), *socket).encode())
        admin.ok("secret", "ls")


def test_commands_suggested_by_status_reconnect_node_with_long_expired_certificate():
    with running_cluster(agents=1) as cluster:
        admin, (agent,) = open_admin_shell(cluster), cluster.agents
        agent.stop()
        restart_manager(cluster, "+2d")  # the seven days begin at the end of an outage
        wait_until(lambda: "nodes down" in admin.run("status").stdout, "it is missed", 120)
        assert "node trust" not in admin.run("status").stdout
        restart_manager(cluster, "+12d")
        message = admin.run("status").stdout
        assert f"expired: {agent.name} at " in message
        message = message.replace("FILE", str(admin.home / "token"))
        create, use = map(shlex.split, re.findall("`([^`]* trust [^`]*)`", message))
        admin.ok(*create[1:])
        assert admin.run(*use[1:], "--data-dir", str(agent.data_dir), program=use[0]).code == 0
        agent.env |= build_faketime_env("+12d")
        agent.start()
        wait_until(lambda: cluster.node(agent.name)["state"] == "ready", "it is back")
