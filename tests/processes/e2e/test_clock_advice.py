"""The advice of errors about a certificate's dates, as it is typed after a calendar has moved."""

import re
import shlex

import pytest

from tests.harness.clusters.command_line import admin_shell
from tests.harness.clusters.running import running_cluster, wait_until
from tests.harness.host.faketime import need_faketime

pytestmark = pytest.mark.long


def ahead(offset):
    library = str(need_faketime())
    return {"LD_PRELOAD": library, "FAKETIME": offset, "FAKETIME_DONT_FAKE_MONOTONIC": "1"}


def restart(cluster, offset):
    (manager,) = cluster.managers
    manager.stop()
    manager.env |= ahead(offset)
    manager.start()
    cluster.unlock_all()


def test_an_admin_replaces_a_certificate_that_is_not_valid_yet():
    with running_cluster(agents=0) as cluster:
        admin = admin_shell(cluster)
        socket = ("--admin-socket", str(cluster.managers[0].admin_socket))
        restart(cluster, "+2h")
        admin.ok("operator", "renew", "admin", *socket)
        restart(cluster, "+0h")
        said = admin.refused(3, "secret", "ls")
        begins, _, now = re.findall(r"[\d-]+T[\d:]+Z", said)
        assert now < begins
        (own,) = re.findall("`strongroom ([^`]*)`", said)
        (of_root,) = re.findall('"strongroom ([^"]*)"', said)
        admin.ok(*own.split(), stdin=admin.ok(*of_root.split(), *socket).encode())
        admin.ok("secret", "ls")


def test_status_brings_a_node_back_that_expired_too_long_ago():
    with running_cluster(agents=1) as cluster:
        admin, (agent,) = admin_shell(cluster), cluster.agents
        agent.stop()
        restart(cluster, "+2d")  # the seven days begin at the end of an outage
        wait_until(lambda: "nodes down" in admin.run("status").stdout, "it is missed", 120)
        assert "node trust" not in admin.run("status").stdout
        restart(cluster, "+12d")
        said = admin.run("status").stdout
        assert f"expired: {agent.name} at " in said
        said = said.replace("FILE", str(admin.home / "token"))
        create, use = map(shlex.split, re.findall("`([^`]* trust [^`]*)`", said))
        admin.ok(*create[1:])
        assert admin.run(*use[1:], "--data-dir", str(agent.data_dir), program=use[0]).code == 0
        agent.env |= ahead("+12d")
        agent.start()
        wait_until(lambda: cluster.node(agent.name)["state"] == "ready", "it is back")
