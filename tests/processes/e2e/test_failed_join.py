"""If a second manager fails while joining as a Raft voter, the first must not lose its quorum."""

import json
import re
import shutil
import sys

import pytest

from strongroom.cluster.protocol.https_client import stream_lines
from tests.harness.clusters.running import running_cluster, wait_until

MANAGER = """
import errno, sys, time
from strongroom.cluster.cli.main import main
from strongroom.cluster.dispatcher.presence import Presence
from strongroom.cluster.manager.membership.joining import Joiner

def disk_full(*_):
    raise OSError(errno.ENOSPC, "canary-5e1f")

async def bug(_):
    raise KeyError("canary-5e1f")

def after_promotion(then, promote=Joiner.become_voter):
    Joiner.become_voter = lambda *arguments: (promote(*arguments), then())

{fault}
sys.exit(main())
"""


def add_manager(cluster, fault):
    """Start a new manager that has not joined yet, with the failure `fault` injected into its code.

    Return the manager, and the request body that will tell it to join the cluster.
    """
    manager = cluster.add_manager()
    manager.stop()
    argv = manager.argv
    manager.argv = [sys.executable, "-c", MANAGER.format(fault=fault), *argv[1:]]
    manager.start()
    manager.argv = argv
    token = cluster.ok("POST", "/v1/tokens", {"role": "manager"})["token"]
    first = cluster.managers[0]
    return manager, {"unlock_key": cluster.unlock_key, "token": token, "managers": [first.join]}


@pytest.mark.parametrize(
    ("fault", "logged"),
    [
        ("Presence.run = bug", r"KeyError at <string>:11.*manager\.failed"),
        pytest.param(
            "after_promotion(disk_full)",
            r"OSError \(ENOSPC\) at <string>:8 .*membership/joining\.py:\d+",
            marks=pytest.mark.long,
        ),
    ],
    ids=["while it serves", "before it serves"],
)
def test_failed_manager_join_leaves_cluster_writable_and_can_be_retried(fault, logged):
    with running_cluster(1, 0, "etcd") as cluster:
        manager, body = add_manager(cluster, fault)
        message = manager.admin_steps("/admin/join", body)[-1]["error"]["message"]
        manager.stop()
        cluster.create_secret("after", b"x")
        assert re.search(logged, manager.text())
        assert "canary-5e1f" not in manager.text() + message

        assert "continues without this manager" in message
        name, directory = re.search(
            r"`strongroom manager rm (\S+)`.* empty (\S+),", message
        ).groups()
        assert directory == str(manager.base / "data")
        cluster.ok("DELETE", f"/v1/managers/{name}")
        shutil.rmtree(directory)
        manager.start()
        cluster.join_manager(manager)
        assert cluster.call("GET", "/v1/secrets/after", managers=[manager]).status == 200


def test_manager_finishes_joining_even_if_the_cli_disconnects_late_in_the_join():
    with running_cluster(1, 0, "etcd") as cluster:
        fault = "after_promotion(lambda: (print('promoted', flush=True), time.sleep(2)))"
        manager, body = add_manager(cluster, fault)
        socket, content = f"unix:{manager.admin_socket}", json.dumps(body).encode()
        with stream_lines([socket], "POST", "/admin/join", body=content, timeout_s=90):
            wait_until(lambda: "promoted" in manager.text(), "it is a voter", 90)
        wait_until(lambda: manager.state() == "serving", "it serves")
        cluster.create_secret("after", b"x")
