"""Starts the processes that observe a fault-injection run, and reads their output.

`watcher` logs the changes in etcd, `probe` logs the deliveries to a fake node, and `store_reader`
summarises the store.
"""

import json
import os
import subprocess
import sys
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from tests.harness.clusters.running import SCRIPTS
from tests.search.faults.checker import WatchLog, find_last_contiguous_revision
from tests.search.faults.cluster import FaultCluster, FaultManager
from tests.search.faults.entitlements import Event

PROBE = "probe"


@dataclass(slots=True)
class Sidecars:
    """The processes that observe the cluster during a fault-injection run, each with its own log
    file.
    """

    cluster: FaultCluster
    seed: int
    _children: list[subprocess.Popen[bytes]] = field(default_factory=list)

    @property
    def watch_log(self) -> Path:
        """The file in which `watcher` logs the changes that it receives from etcd."""
        return self.cluster.base / "watch.jsonl"

    @property
    def probe_log(self) -> Path:
        """The file in which the fake node logs the messages that it receives from managers."""
        return self.cluster.base / "probe.jsonl"

    @property
    def sealed_log(self) -> Path:
        """The path of the log with the changed keys and encrypted values of each etcd revision."""
        return self.cluster.base / "sealed.log"

    def start_watcher(self) -> None:
        """Start watching every manager's etcd."""
        words = [
            f"{manager.name}={manager.engine_socket}" for manager in self.cluster.fault_managers()
        ]
        self._start(
            "tests.search.faults.watcher", [str(self.watch_log), str(self.sealed_log), *words]
        )

    def start_probe(self) -> None:
        """Join a fake node to the cluster, and start it. The node logs what it receives."""
        host = self.cluster.network.hosts[PROBE]
        data = self.cluster.base / PROBE
        token = self.cluster.ok("POST", "/v1/tokens", {"role": "worker"})["token"]
        join = [str(SCRIPTS / "strongroom-agent"), "join", "--name", PROBE, "--data-dir", str(data)]
        for manager in self.cluster.managers:
            join += ["--manager", manager.join]
        subprocess.run(host.command(join), input=token.encode(), capture_output=True, check=True)
        addresses = [manager.api for manager in self.cluster.managers]
        words = [str(data), str(self.probe_log), str(self.seed), *addresses]
        self._start("tests.search.faults.probe", words, host.command)

    def _start(self, module: str, words: Sequence[str], wrap: Any = list) -> None:
        with (self.cluster.base / f"{module}.log").open("ab") as log:
            argv = ["setpriv", "--pdeathsig", "KILL", *wrap([sys.executable, "-m", module, *words])]
            self._children.append(
                subprocess.Popen(argv, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
            )

    def stop(self) -> list[str]:
        """Kill the observing processes; return error messages if any had exited too early."""
        broken = []
        for child in self._children:
            if child.poll() is not None:
                broken.append(f"a sidecar broke: {child.args!r}")
            child.kill()
            child.wait()
        for log in self.cluster.base.glob("tests.search.faults.*.log"):
            if broken:
                broken.append(log.read_text()[-2000:])
        self._children.clear()
        return broken

    def load_watches(self) -> list[WatchLog]:
        """Return the changes that each etcd watch received, according to the watcher's log.

        A watch can miss revisions that etcd has compacted. The part after such a gap is returned as
        a separate watch.
        """
        found: dict[tuple[str, int], WatchLog] = {}
        for line in self.watch_log.read_text().splitlines():
            _, name, segment, revision, changes = json.loads(line)
            watch = found.setdefault(
                (name, segment), WatchLog(f"{name}'s watch {segment}", from_start=segment == 0)
            )
            watch.batches.append((revision, tuple((key, digest) for key, digest in changes)))
        return list(found.values())

    def load_probe_messages(self) -> list[dict[str, Any]]:
        """Return the messages that the probe, a fake node, has logged."""
        return [json.loads(line) for line in self.probe_log.read_text().splitlines()]

    def load_events(self) -> list[Event]:
        """Decrypt the logged etcd changes, and return them in revision order.

        The result has no gaps: if a revision is missing from the log, all later ones are dropped.
        """
        manager = self.cluster.fault_managers()[0]
        output = self.cluster.base / "chronicle.jsonl"
        words = [str(manager.engine_socket), str(manager.seal_file)]
        _run(
            "tests.search.faults.chronicle",
            [*words, str(self.sealed_log), str(output)],
            self.cluster,
        )
        events: list[Event] = []
        last = find_last_contiguous_revision(self.load_watches())
        with output.open() as lines:
            for revision, moment, changes in map(json.loads, lines):
                if revision <= last:
                    parsed = [(kind, record_id, body) for kind, record_id, body in changes]
                    events.append((revision, moment, parsed))
        return events


def _run(module: str, words: Sequence[str], cluster: FaultCluster) -> bytes:
    done = subprocess.run(
        [sys.executable, "-m", module, *words],
        input=cluster.unlock_key.encode(),
        capture_output=True,
        check=False,
        env={**os.environ, "GRPC_VERBOSITY": "NONE"},
    )
    last_line = done.stderr.decode().strip().splitlines()[-1:]
    assert done.returncode == 0, f"{module}: {' '.join(last_line)}"
    return done.stdout


def read_store(cluster: FaultCluster, manager: FaultManager, at: int = 0) -> dict[str, Any]:
    """Return a dump of the store of `manager`, made by running `store_reader`.

    So that managers can be compared, the dump includes a digest of every etcd value at revision
    `at`. If `at` is 0, the current revision is used.
    """
    words = [str(manager.engine_socket), str(manager.seal_file), str(at)]
    parsed: dict[str, Any] = json.loads(_run("tests.search.faults.store_reader", words, cluster))
    return parsed
