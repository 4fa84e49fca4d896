"""A manager that is killed while it joins can finish by unlocking, or by reusing its token."""

import json
import subprocess
import sys

import pytest

from tests.harness.clusters.running import (
    ManagerProcess,
    RunningCluster,
    running_cluster,
    wait_until,
)

_JOIN = """
import sys
from strongroom.cluster.protocol.https_client import stream_lines
with stream_lines(["unix:" + sys.argv[1]], "POST", "/admin/join", body=sys.stdin.buffer.read(),
                  timeout_s=90) as got:
    for line in got.lines():
        print(line.decode(), flush=True)
"""


def _join_until(manager: ManagerProcess, body: bytes, step: str) -> None:
    """Tell `manager` to join a cluster, and kill it when it reports the join step named `step`."""
    words = [sys.executable, "-c", _JOIN, str(manager.admin_socket)]
    pipe = subprocess.PIPE
    with subprocess.Popen(words, stdin=pipe, stdout=pipe, stderr=subprocess.DEVNULL) as child:
        assert child.stdin is not None
        assert child.stdout is not None
        child.stdin.write(body)
        child.stdin.close()
        for line in child.stdout:
            if json.loads(line).get("step") == step:
                break
        manager.kill()
        child.kill()


def _resume_join(cluster: RunningCluster, manager: ManagerProcess, body: dict[str, object]) -> bool:
    """Restart a manager that was killed while joining, and complete its join.

    Unlocking the manager may be enough. If it is not, send the join request `body` again. Return
    whether that second request was needed.
    """
    manager.start()
    key = {"unlock_key": cluster.unlock_key}
    steps = manager.admin_steps("/admin/unlock", key) if manager.state() == "locked" else []
    joins_again = not steps or "error" in steps[-1]
    if joins_again:
        steps = manager.admin_steps("/admin/join", body)
    assert steps[-1] == {"done": True}, steps
    return joins_again


def _list_ready_managers(cluster: RunningCluster) -> set[str]:
    managers = cluster.ok("GET", "/v1/managers")["managers"]
    return {manager["name"] for manager in managers if manager["state"] == "ready"}


@pytest.mark.parametrize(
    "step", ["requesting admission", "becoming a learner", "catching up", "opening the store"]
)
def test_manager_killed_at_any_join_step_can_finish_joining(step: str) -> None:
    with running_cluster(engine="etcd") as cluster:
        cluster.create_secret("before", b"x")
        token = cluster.ok("POST", "/v1/tokens", {"role": "manager"})["token"]
        joiner = cluster.add_manager()
        body: dict[str, object] = {
            "unlock_key": cluster.unlock_key,
            "token": token,
            "managers": [cluster.managers[0].join],
        }
        _join_until(joiner, json.dumps(body).encode(), step)
        if not _resume_join(cluster, joiner, body):
            wait_until(
                lambda: _list_ready_managers(cluster) == {"m1", "m2"},
                "`unlock` does not wait for this",
            )
        assert _list_ready_managers(cluster) == {"m1", "m2"}
        cluster.create_secret("after", b"y")
