"""Lets running nodes rejoin a restored cluster, and retries commands that faults interrupt."""

import subprocess
import time
from collections import Counter
from collections.abc import Callable
from typing import Final

from tests.harness.clusters.running import SCRIPTS, Credential
from tests.search.faults.admin_shell import AdminShell
from tests.search.faults.certificates import trust_each_other
from tests.search.faults.cluster import FaultAgent

REPEAT_S: Final = 300.0
"""How long a failing command is retried before the test fails."""


def retry_command(attempt: Callable[[], bool], admin: AdminShell) -> None:
    """Call `attempt` once a second until it returns True.

    After `REPEAT_S` seconds, fail the test and show the last command that `admin` ran.
    """
    deadline = time.monotonic() + REPEAT_S
    while not attempt():
        assert time.monotonic() < deadline, f"it never works: {admin.log[-1]}"
        time.sleep(1)


def admit(admin: AdminShell, agent: FaultAgent, counts: Counter[str]) -> None:
    """Let the node of `agent` work again after the cluster was restored from a backup.

    Normally, `node admit` is enough. But if the CA was rotated since the backup, the node and the
    cluster might not trust each other. The node then gets a trust token. The method used is counted
    in `counts`.
    """
    node, operator = Credential.load_from_node(agent.data_dir), admin.cluster.operator
    assert operator is not None
    is_trusted = trust_each_other(node, operator)
    how = _admit_by_certificate if is_trusted else _admit_by_token
    retry_command(lambda: how(admin, agent), admin)
    counts["node-admit" if is_trusted else "agent-trust"] += 1


def _admit_by_certificate(admin: AdminShell, agent: FaultAgent) -> bool:
    done = admin.run("node", "admit", agent.name)
    return done.code == 0 or "admitted already" in done.stderr


def _admit_by_token(admin: AdminShell, agent: FaultAgent) -> bool:
    token = admin.shell.home / f"{agent.name}.token"
    token.unlink(missing_ok=True)
    if admin.run("node", "trust", agent.name, "--output", str(token)).code:
        return False
    words = ["trust", "--token-file", str(token), "--data-dir", str(agent.data_dir)]
    argv = agent.host.command([str(SCRIPTS / "strongroom-agent"), *words])
    done = subprocess.run(argv, capture_output=True, text=True, env=agent.env, check=False)
    admin.log.append(f"strongroom-agent {' '.join(words)}  # exit {done.returncode} {done.stderr}")
    return done.returncode == 0
