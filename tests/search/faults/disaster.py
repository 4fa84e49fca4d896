"""The second phase of a fault-injection test: destroys all managers, and restores a backup.

The agents keep running. After the restore, the test lets the nodes rejoin, replaces or discards
secret versions that the backup lacks, and runs its clients again. Faults are injected during each
of these stages.

The clients record a new operation history, which starts from the backup's contents.
"""

import json
import time
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from typing import Any, Final

from tests.search.faults.admin_shell import AdminShell
from tests.search.faults.admission import admit, retry_command
from tests.search.faults.backups import Backup
from tests.search.faults.deliveries import Values, check_held_files, check_lost_list
from tests.search.faults.healing import heal, resolve_writes
from tests.search.faults.judgement import (
    FILES,
    Verdict,
    await_convergence,
    check_client_history,
    check_final_certificates,
    judge_stores,
)
from tests.search.faults.maintenance import Maintenance, await_rotations
from tests.search.faults.nemesis import Nemesis
from tests.search.faults.observer import Observer, Place
from tests.search.faults.options import Options
from tests.search.faults.restoring import lose_managers, restore
from tests.search.faults.rotations import HOOKED
from tests.search.faults.sidecars import read_store
from tests.search.faults.workload import CHAIN_SECRETS, FIXED_SERVICES, LEASED, Actions, Workload

RESTORE: Final = "restore"
FAULTS_AFTER: Final = (
    "kill-one", "kill-leader", "kill-majority", "kill-all", "kill-agent", "power-loss-all",
    "partition", "partition-one-way", "leader-alone", "agent-cut-off",
)  # fmt: skip
WORKLOAD_SHARE: Final = 0.25
"""How long clients use the restored cluster, as a fraction of the configured test duration."""
WATCHED: Final = tuple(file for file in FILES if file[0] != LEASED)
"""The (service, file name) pairs of the secret files that are polled during a restore.

Files with a lease are excluded, because they expire while no manager is running.
"""


def lose_and_restore(
    options: Options, nemesis: Nemesis, maintenance: Maintenance, lost: Workload, verdict: Verdict
) -> None:
    """Destroy all managers, restore a random backup, and record violations in `verdict`.

    `nemesis` injects the faults, and `maintenance` has the backups. `lost` is the workload that ran
    against the original cluster.
    """
    backup = nemesis.random.choice(maintenance.backups)
    admin = AdminShell(nemesis.cluster, nemesis.cluster.base / "restored-home")
    admin.log = maintenance.admin.log
    # Use another seed: the restored cluster remembers request ids, and values must be unique.
    workload = Workload(nemesis.cluster, -options.seed, options.clients, began=lost.began)
    workload.values = {
        mark: version for mark, version in lost.values.items() if backup.has(*version)
    }
    disaster = Disaster(options, nemesis, admin, backup, lost.values, workload)
    try:
        verdict.violations += disaster.restore_and_admit()
        disaster.run_workload()
        disaster.judge(verdict)
    finally:
        disaster.observer.stop()
        workload.stop()
        verdict.violations += workload.failures + disaster.observer.failures
        verdict.counts["restore"] = disaster.counts()
        workload.history.save(nemesis.cluster.base / "history-restored.jsonl")


@dataclass
class Disaster:
    options: Options
    nemesis: Nemesis
    admin: AdminShell
    backup: Backup
    lost_values: Values
    """Every secret value that was written before the test destroyed all managers."""
    workload: Workload
    attempts: list[str] = field(default_factory=list)
    commands: Counter[str] = field(default_factory=Counter)
    faults: Counter[str] = field(default_factory=Counter)
    held: Mapping[Place, str] = field(default_factory=dict)
    """The first line of each secret file at the time when the managers were destroyed."""

    def __post_init__(self) -> None:
        self.cluster = self.nemesis.cluster
        self.observer = Observer(list(self.cluster.agents), WATCHED)

    def restore_and_admit(self) -> Iterator[str]:
        """Destroy the managers, restore the backup, and admit the nodes.

        Yield a message for each of these errors:

        - A secret file changed before its node was admitted.
        - A file changed although it held a lost version.
        - The output of `backup lost` is wrong.
        """
        lose_managers(self.cluster, self.options.managers)
        self.observer.poll_files()
        self.held = {
            (sight.agent, sight.service, sight.target): sight.mark for sight in self.observer.sights
        }
        self.observer.sights.clear()
        self.observer.start()
        self.attempts = restore(self.nemesis, self.admin, self.backup)
        self._inject_fault()
        admitted_at: dict[str, float] = {}
        self._run_under_faults(lambda: self._admit_all(admitted_at))
        self._remove_other_nodes()
        heal(self.nemesis)
        self.observer.stop()
        lacking = {
            place: self.lost_values[mark]
            for place, mark in self.held.items()
            if mark not in self.workload.values
        }
        self.commands["files-not-in-backup"] = len(lacking)
        yield from check_held_files(self.observer.sights, admitted_at, lacking)
        admitted = {place: version for place, version in lacking.items() if place[0] in admitted_at}
        yield from check_lost_list(self._list_lost(), admitted, self.backup.has)

    def _admit_all(self, admitted_at: dict[str, float]) -> None:
        for agent in self.cluster.fault_agents():
            if f"node:{agent.name}" in self.backup.contents:
                admitted_at[agent.name] = time.monotonic()
                admit(self.admin, agent, self.commands)

    def _remove_other_nodes(self) -> None:
        """Remove each node that is not both in the backup and currently running.

        An agent that joined after the backup is stopped. A node that is in the backup but has no
        running agent is removed.
        """
        cluster = self.cluster
        for agent in list(cluster.agents):
            if f"node:{agent.name}" not in self.backup.contents:
                agent.kill()
                cluster.agents.remove(agent)
        cluster.reset_clocks()
        cluster.wait_until_all_serve()
        staying = {agent.name for agent in cluster.agents}
        for node in cluster.ok("GET", "/v1/nodes")["nodes"]:
            if node["name"] not in staying and node["state"] != "evicted":
                cluster.ok("DELETE", f"/v1/nodes/{node['name']}")

    def run_workload(self) -> None:
        """Run the test clients against the restored cluster while injecting faults.

        Nodes may still hold secret versions that the backup lacks. The clients' writes replace some
        of these versions, and the others are discarded explicitly.
        """
        cluster, workload = self.cluster, self.workload
        cluster.call("DELETE", f"/v1/secrets/{HOOKED}/schedule")
        workload.first_version = read_store(cluster, cluster.fault_managers()[0])["first_version"]
        now = time.monotonic() - workload.began
        for operation in self.backup.as_initial_operations(now):
            workload.history.add(operation)
        workload.read_all()
        self._run_under_faults(self._discard_one)
        heal(self.nemesis)
        # Write each object once, so that the checker knows which value a rollback would restore.
        user = Actions(workload, workload.client("prepare", gives_up=0))
        for secret in CHAIN_SECRETS:
            user.rotate(secret)
        for service in FIXED_SERVICES:
            user.update_service(service)
        workload.start()
        until = time.monotonic() + WORKLOAD_SHARE * self.options.minutes * 60
        while time.monotonic() < until:
            self._inject_fault()
        workload.stop()
        resolve_writes(self.nemesis, workload)
        retry_command(self._discard_all, self.admin)
        workload.read_all()

    def _discard_one(self) -> None:
        names = sorted({row["secret"] for row in self._list_lost()} & {*CHAIN_SECRETS})
        for name in names[:1]:
            retry_command(lambda name=name: self._discard(name), self.admin)
            self.commands["discard"] += 1

    def _discard(self, name: str) -> bool:
        self.admin.run("backup", "lost", "--discard", name)
        return not any(row["secret"] == name for row in self._list_lost())

    def _discard_all(self) -> bool:
        self.admin.run("backup", "lost", "--discard-all")
        return not self._list_lost()

    def _list_lost(self) -> list[dict[str, Any]]:
        rows: list[dict[str, Any]] = []

        def attempt() -> bool:
            done = self.admin.run("backup", "lost", "--format", "json")
            rows.extend(json.loads(done.stdout) if done.code == 0 else ())
            return done.code == 0

        retry_command(attempt, self.admin)
        return rows

    def judge(self, verdict: Verdict) -> None:
        """Check the restored cluster, and record violated guarantees in `verdict`.

        By now, no node should hold a secret version that was lost in the restore. Any such version
        is reported as a value that nobody wrote.
        """
        self.workload.learn()
        after = Verdict(await_rotations(self.admin, self.nemesis.sleep))
        after.violations += check_client_history(self.workload.history)
        store, wrong = await_convergence(self.workload)
        after.violations += [f"not converged: {difference}" for difference in wrong]
        after.violations += check_final_certificates(self.cluster, store)
        judge_stores(self.workload, store, after)
        verdict.violations += [f"after the restore: {violation}" for violation in after.violations]

    def counts(self) -> dict[str, Any]:
        return {
            "backup": [file.name for file in self.backup.files],
            "attempts": self.attempts,
            **self.commands,
            "faults": dict(sorted(self.faults.items())),
            "operations": len(self.workload.history.operations),
        }

    def _run_under_faults(self, task: Callable[[], None]) -> None:
        with ThreadPoolExecutor(1) as pool:
            running = pool.submit(task)
            self._inject_fault(pause=False)
            while not running.done():
                self._inject_fault()
            running.result()

    def _inject_fault(self, *, pause: bool = True) -> None:
        nemesis = self.nemesis
        kinds: Sequence[str] = self.options.select(FAULTS_AFTER) or FAULTS_AFTER
        nemesis.sleep(nemesis.random.uniform(2, 8) if pause else nemesis.random.uniform(0, 1))
        kind = nemesis.random.choice(kinds)
        nemesis.inject_fault(kind)
        self.faults[kind] += 1
