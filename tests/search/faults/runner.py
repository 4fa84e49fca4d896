"""Performs one fault-injection run: builds a cluster, runs clients under faults, and checks the
results.
"""

import json
import random
import shutil
import sys
import time
from collections import Counter
from datetime import UTC, datetime
from typing import Any

from tests.harness.network.netns import enter_own_network
from tests.search.faults.admin_shell import AdminShell
from tests.search.faults.backups import judge_backups
from tests.search.faults.certificates import CertificateObserver
from tests.search.faults.cluster import FaultCluster, read_log_tails, wait_ready
from tests.search.faults.disaster import RESTORE, lose_and_restore
from tests.search.faults.disks import enter_own_mounts
from tests.search.faults.healing import UNDER_WAY_S, resolve_writes
from tests.search.faults.judgement import (
    FILES,
    Observers,
    Verdict,
    check_client_history,
    run_final_checks,
)
from tests.search.faults.maintenance import BACKUP, MAINTENANCE, Maintenance
from tests.search.faults.nemesis import FAULTS, Nemesis
from tests.search.faults.observer import Observer
from tests.search.faults.options import Options
from tests.search.faults.rotations import HOOKED_SERVICE, Rotations
from tests.search.faults.sidecars import PROBE, Sidecars
from tests.search.faults.third_party import set_up
from tests.search.faults.workload import Workload

PAUSE_S = (0.5, 3.0)
"""The shortest and longest pause between two faults."""
RESOLVE_EVERY_S = 180.0
"""How often the test resends writes whose outcome is unknown.

The interval must be below ten minutes. After that time, the managers forget a write's request id,
and would treat the write as new.
"""
LEAST_FAULTS = 6
"""The minimum number of faults; on a slow machine, the run continues until it has that many."""
OVERTIME_S = 900.0
"""The extra time that a run gets after `--minutes` has elapsed.

Each admin job, such as a backup, must succeed at least once. The run fails if this extra time is
not enough for that.
"""
SPARE_MANAGERS = 2
SPARE_AGENTS = 3
"""The number of extra hosts for agents that join during a run."""
SERVICE_TTL_S = 60.0
"""The lifetime of service certificates, short enough for several renewals in a run."""


def run(options: Options) -> int:
    """Run one fault-injection test, print statistics and violations; return the exit code."""
    enter_own_network()
    enter_own_mounts()
    kinds = options.select(FAULTS)
    if not kinds:
        say(f"no fault begins with {' or '.join(options.only)}; there are {' '.join(FAULTS)}")
        say(f"beside a fault, --only may name {' '.join(MAINTENANCE)} {RESTORE}")
        return 2
    began = datetime.now(UTC).strftime("%Y%m%dT%H%M%S")
    say(f"seed {options.seed}: {options.replay()}")
    cluster = FaultCluster.empty(
        options.managers + SPARE_MANAGERS, options.agents + SPARE_AGENTS, [PROBE]
    )
    try:
        verdict = _run(options, cluster, kinds)
    finally:
        cluster.close()
    verdict.counts |= {"began": began, "violations": len(verdict.violations)}
    archived = options.output / "runs" / f"{began}.json"
    archived.parent.mkdir(parents=True, exist_ok=True)
    for summary in (archived, options.output / "latest.json"):
        summary.write_text(json.dumps(verdict.counts, indent=2) + "\n")
    say(json.dumps(verdict.counts, indent=2))
    for violation in verdict.violations:
        say(f"\nVIOLATION {violation}")
    if verdict.violations:
        say(f"\nseed {options.seed}; again: {options.replay()}")
    return 1 if verdict.violations else 0


def _build(options: Options, cluster: FaultCluster) -> tuple[Observers, Maintenance]:
    """Start the cluster, and prepare the test.

    Returns the clients and observers (`Observers`), and the simulated admin (`Maintenance`).
    """
    cluster.manager_flags = ("--hook-directory", str(set_up(cluster.base)))
    cluster.initialise(options.managers, service_ttl_s=SERVICE_TTL_S)
    for _ in range(options.agents):
        cluster.add_agent()
    wait_ready(cluster)
    cluster.start_unlocking()
    admin = AdminShell(cluster, cluster.base / "home")
    admin.sign_in(cluster.managers[0])
    workload = Workload(cluster, options.seed, options.clients)
    workload.prepare()
    rotations = Rotations(workload)
    rotations.prepare()
    sidecars = Sidecars(cluster, options.seed)
    sidecars.start_watcher()
    sidecars.start_probe()
    tasks = [*options.select(MAINTENANCE), *[BACKUP] * len(options.select([RESTORE]))]
    maintenance = Maintenance(admin, tasks, options.seed, workload.began)
    maintenance.prepare()
    certificates = CertificateObserver(cluster.agents, HOOKED_SERVICE, cluster.agents[0].name)
    seen = Observers(workload, rotations, Observer(cluster.agents, FILES), certificates, sidecars)
    return seen, maintenance


def _run(options: Options, cluster: FaultCluster, kinds: list[str]) -> Verdict:
    began = time.monotonic()
    seen, maintenance = _build(options, cluster)
    workload, rotations, sidecars = seen.workload, seen.rotations, seen.sidecars
    admin = maintenance.admin
    say(f"built in {time.monotonic() - began:.0f} s; {len(kinds)} kinds of faults")
    nemesis = Nemesis(cluster, random.Random(f"{options.seed}/nemesis"), workload.began)
    verdict = Verdict()
    try:
        seen.observer.start()
        seen.certificates.start()
        workload.start()
        rotations.start()
        maintenance.start()
        _inject_faults(options, nemesis, kinds, seen, maintenance)
        maintenance.stop()
        rotations.stop()
        workload.stop()
        _wait_until_idle(nemesis, seen, maintenance, verdict)
        verdict.violations += judge_backups(maintenance.backups, admin, workload)
        verdict.violations += check_client_history(workload.history)
        run_final_checks(seen, verdict)
        if options.select([RESTORE]) and not verdict.violations:
            say(f"the first incarnation passed after {time.monotonic() - began:.0f} s; restoring")
            lose_and_restore(options, nemesis, maintenance, workload, verdict)
    except AssertionError as error:
        verdict.violations.append(f"it does not come to rest: {error}")
        maintenance.stop()
        rotations.stop()
        workload.stop()
        sidecars.stop()
        workload.record_unresolved()
        verdict.violations += check_client_history(workload.history)
    except BaseException:
        sidecars.stop()
        _save(options, admin, workload, nemesis)
        raise
    verdict.violations += workload.failures + seen.observer.failures + rotations.failures
    verdict.violations += maintenance.failures
    verdict.counts = _collect_counts(options, workload, nemesis, cluster) | verdict.counts
    verdict.counts |= {
        "maintenance": dict(sorted(maintenance.done.items())),
        "maintenance_failed": dict(sorted(maintenance.failed.items())),
    }
    if verdict.violations or options.keep:
        _save(options, admin, workload, nemesis)
    return verdict


def _wait_until_idle(
    nemesis: Nemesis, seen: Observers, maintenance: Maintenance, verdict: Verdict
) -> None:
    """Heal all faults, and wait until all writes, rotations and rollouts have finished."""
    resolve_writes(nemesis, seen.workload)
    verdict.violations += maintenance.finish_rotations(nemesis.sleep)
    verdict.violations += seen.rotations.finish_rollouts()
    seen.workload.read_all()


def _inject_faults(
    options: Options, nemesis: Nemesis, kinds: list[str], seen: Observers, tasks: Maintenance
) -> None:
    until = time.monotonic() + options.minutes * 60
    resolve_at = time.monotonic() + RESOLVE_EVERY_S
    left: list[str] = []
    while (
        time.monotonic() < until or nemesis.done.total() < LEAST_FAULTS or not tasks.has_done_each()
    ):
        assert time.monotonic() < until + OVERTIME_S, f"the admin's tasks fail: {tasks.failed}"
        if time.monotonic() > resolve_at:
            nemesis.cluster.reset_clocks()
            nemesis.cluster.wait_until_all_serve()
            seen.workload.resolve(UNDER_WAY_S)
            resolve_at = time.monotonic() + RESOLVE_EVERY_S
        nemesis.sleep(nemesis.random.uniform(*PAUSE_S))
        if not left:
            left = nemesis.random.sample(kinds, len(kinds))
        nemesis.inject_fault(left.pop(), overlap=options.overlap, all_long=options.all_long)
        if any(int(manager.clock.read_text()) for manager in nemesis.cluster.fault_managers()):
            seen.certificates.require_valid(nemesis.cluster.wait_until_all_serve)


def _collect_counts(
    options: Options, workload: Workload, nemesis: Nemesis, cluster: FaultCluster
) -> dict[str, Any]:
    operations = workload.history.operations
    return {
        "command": options.replay(),
        "seed": options.seed,
        "managers": options.managers,
        "agents": options.agents,
        "faults": dict(sorted(nemesis.done.items())),
        "operations": len(operations),
        "outcomes": dict(Counter(operation.outcome for operation in operations)),
        "actions": dict(Counter(operation.action for operation in operations)),
        "overlapping_faults": nemesis.overlaps,
        "resent": sum(operation.sends > 1 for operation in operations),
        "managers_ended_by_themselves": len(cluster.restarts),
    }


def _save(options: Options, admin: AdminShell, workload: Workload, nemesis: Nemesis) -> None:
    cluster, place = admin.cluster, options.output / f"seed-{options.seed}"
    place.mkdir(parents=True, exist_ok=True)
    (place / "commands.log").write_text("".join(f"{line}\n" for line in admin.log))
    workload.history.save(place / "history.jsonl")
    (place / "faults.log").write_text("\n".join([*nemesis.log, *cluster.restarts]) + "\n")
    for name, text in read_log_tails(cluster, 4_000_000).items():
        (place / f"{name}.log").write_text(text)
    for log in (*cluster.base.glob("*.jsonl"), cluster.base / "party" / "log"):
        if log.exists():
            shutil.copy(log, place / log.name)
    say(f"kept in {place}: history, faults, commands, logs")


def say(text: str) -> None:
    """Print a line to standard error, and flush it."""
    sys.stderr.write(text + "\n")
    sys.stderr.flush()
