"""Starts today's programs on a cluster that an earlier release left in `tests/vectors`.

Every program sees the date at which the cluster was saved, so all its certificates are valid. The
manager gets free ports, and the files of its clients are edited to match.
"""

import contextlib
import json
import re
import shutil
import socket
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from strongroom.cluster.protocol.addresses import Address
from tests.harness.clusters.running import AgentProcess, ManagerProcess, empty_cluster, wait_until
from tests.harness.host.faketime import build_faketime_environment
from tests.harness.host.mounts import require_mounting
from tests.harness.release.releases import NEW, ReleaseCluster, ReleaseShell
from tests.harness.release.third_party import CredentialServer
from tests.harness.servers.etcd_cluster import require_etcd
from tests.vectors.saved_clusters import SavedCluster

_WORKING_SLEEP = """\
import select, time
time.sleep = lambda seconds: select.select([], [], [], seconds) and None
"""
"""A `sitecustomize.py`, because `time.sleep` fails under libfaketime."""


@dataclass(slots=True)
class ResumedCluster(ReleaseCluster):
    """A saved cluster under today's manager."""

    expected: dict[str, Any]
    """What the earlier release showed: `values`, `files` and `output`."""
    clock: dict[str, str]
    """The environment variables that give a program the cluster's date."""

    def start_agent(self) -> AgentProcess:
        """Start today's agent on the saved data directory, and wait until it has connected."""
        require_mounting()
        agent = AgentProcess("n1", self.cluster.base / "n1", self.cluster.env)
        self.cluster.agents.append(agent)
        agent.start()
        (manager,) = self.cluster.managers
        wait_until(lambda: "session.opened" in manager.text(), "the agent has connected")
        return agent

    def restore(self, backup: str) -> str:
        """Erase the manager's data, restore a backup, and return what the command printed."""
        (manager,) = self.cluster.managers
        manager.kill()
        shutil.rmtree(manager.base / "data")
        shutil.rmtree(self.admin.home / "strongroom")
        manager.start()
        return self.admin.ok(
            "backup", "restore", backup, "--engine", "sqlite", "--context", "default",
            "--unlock-key-file", str(self.key_file), "--admin-socket", str(manager.admin_socket),
        )  # fmt: skip


@contextlib.contextmanager
def resume_cluster(saved: SavedCluster) -> Iterator[ResumedCluster]:
    """Unpack a saved cluster, and start and unlock its manager."""
    with empty_cluster(saved.engine) as cluster, socket.socket() as old_peer:
        base = cluster.base
        cluster.manager_flags = CredentialServer(base).install()
        shutil.rmtree(base / "accepted")
        saved.unpack(base)
        clock = _set_date(base, saved.saved_at)
        cluster.env |= clock
        etcd = require_etcd() if saved.engine == "etcd" else None
        if etcd:
            # The manager asks at the address that etcd has stored, so no stranger may listen there.
            old_peer.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
            old_peer.bind(tuple(Address.parse(saved.addresses["peer"], 0)))
        manager = ManagerProcess("m1", base / "m1", cluster.env, etcd)
        manager.argv += cluster.manager_flags
        cluster.managers.append(manager)
        _replace_addresses(base, saved.addresses, manager)
        admin = ReleaseShell(base / "admin", NEW)
        admin.env |= clock
        expected = json.loads((base / "expected.json").read_text())
        manager.start()
        manager.unlock(saved.unlock_key)
        yield ResumedCluster(cluster, admin, admin.home / "unlock.key", expected, clock)


def _set_date(base: Path, now_s: int) -> dict[str, str]:
    """Return the environment of a program for which the time is now `now_s`."""
    env = build_faketime_environment(base / "clock")
    (base / "clock").write_text(f"{now_s - int(time.time()):+}")
    (base / "python").mkdir()
    (base / "python/sitecustomize.py").write_text(_WORKING_SLEEP)
    return env | {"PYTHONPATH": str(base / "python")}


def _replace_addresses(base: Path, old: dict[str, str], manager: ManagerProcess) -> None:
    new = {old["api"]: manager.api, old["join"]: manager.join}
    pattern = re.compile("|".join(map(re.escape, new)))
    for files in ("expected.json", "n1/data/identity.json", "admin/strongroom/*/*.json"):
        for path in base.glob(files):
            path.write_text(pattern.sub(lambda found: new[found[0]], path.read_text()))
