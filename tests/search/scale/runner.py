"""Performs one scale run: builds a large cluster, changes it at random, and checks the result.

The exit code is 0 if all checks pass. Otherwise it is 1, and the problems are printed with the
command that repeats the run.
"""

import asyncio
import json
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

from tests.harness.clusters.running import RunningCluster, running_cluster, wait_until
from tests.search.scale.calls import Call, send_all
from tests.search.scale.churn import (
    EVERYWHERE,
    Churn,
    build_global_draft,
    build_service_draft,
    format_service_name,
)
from tests.search.scale.filling import derive_value, fill_store, format_secret_name
from tests.search.scale.findings import (
    Findings,
    find_late_rotations,
    find_memory_leaks,
    find_wrong_files,
)
from tests.search.scale.fleet import SimulatedFleet
from tests.search.scale.options import Options
from tests.search.scale.processes import read_anonymous_kb, read_cpu_s
from tests.search.scale.report import as_table, save
from tests.search.scale.sampler import Sampler
from tests.search.scale.sources import SourceLoop

CALLERS: Final = 32
FILLED_DIRECTLY: Final = 2_000
"""With at least this many secrets, a SQLite store is filled directly, not through the API."""
JUDGE_AGAIN_S: Final = 5.0
"""The pause between two checks of all agents' files. Each check slows the agents down."""
_TIMEOUT_S: Final = 900.0


def run(options: Options) -> int:
    """Perform a scale run, print and save the results, and return the exit code."""
    findings = Findings()
    _report(options.replay())
    try:
        with running_cluster(engine=options.engine) as cluster:
            _fill(cluster, options, findings)
            with SimulatedFleet.of(cluster, seed=options.seed) as fleet:
                _populate(cluster, fleet, options, findings)
                _churn(cluster, fleet, options, findings)
                _judge_files(cluster, fleet, options, findings)
                findings.faults += fleet.failures[:5]
    except AssertionError as error:
        findings.faults.append(str(error))
    findings.faults += find_late_rotations(findings.rotations, options.behind_s)
    findings.faults += find_memory_leaks(findings.samples, findings.rotations)
    path = save(options, findings, options.output)
    sys.stdout.write(as_table(options, findings))
    _report(f"written to {path}")
    for fault in findings.faults:
        _report(f"FAULT: {fault}")
    if findings.faults:
        _report(f"replay: {options.replay()}")
    return 1 if findings.faults else 0


def _fill(cluster: RunningCluster, options: Options, findings: Findings) -> None:
    """Create the secrets, and start the manager with all of them in its store."""
    (manager,) = cluster.managers
    if options.engine == "sqlite" and options.secrets >= FILLED_DIRECTLY:
        manager.stop()
        started_s = time.monotonic()
        fill_store(manager, cluster.unlock_key, 0, options.secrets, options.seed)
        findings.phases["fill"] = {"wall": time.monotonic() - started_s}
    else:
        with _phase(cluster, findings, "create the secrets"):
            _send_all(
                cluster,
                (
                    Call(
                        "POST",
                        f"/v1/secrets?name={format_secret_name(number)}",
                        derive_value(options.seed, format_secret_name(number), 1),
                    )
                    for number in range(options.secrets)
                ),
            )
        manager.stop()
    manager.start()
    with _phase(cluster, findings, "unlock to serving"):
        manager.unlock(cluster.unlock_key)
    _report(f"{options.secrets} secrets, manager {read_anonymous_kb(manager.pid) // 1_000} MB")


def _populate(
    cluster: RunningCluster, fleet: SimulatedFleet, options: Options, findings: Findings
) -> None:
    """Add and start the simulated agents, create the services, and wait for their files."""
    with _phase(cluster, findings, "join the agents"):
        fleet.join(options.agents)
    with _phase(cluster, findings, "start the agents"):
        fleet.start(options.agents, _TIMEOUT_S)
    drafts = [build_service_draft(n, options.replicas) for n in range(1, options.services + 1)]
    with _phase(cluster, findings, "create the services"):
        calls = (Call("POST", "/v1/services", json.dumps(d).encode()) for d in drafts)
        last = Call("POST", "/v1/services", json.dumps(build_global_draft()).encode())
        _send_all(cluster, iter([*calls, last]))
    with _phase(cluster, findings, "until every service is in place"):
        wanted = options.services * options.replicas + options.agents
        wait_until(
            lambda: fleet.count_mounts() == wanted,
            "every task has its files",
            _TIMEOUT_S,
        )


def _churn(
    cluster: RunningCluster, fleet: SimulatedFleet, options: Options, findings: Findings
) -> None:
    (manager,) = cluster.managers
    length_s = options.minutes * 60
    sampler = Sampler(manager.pid, manager.join, fleet, min(max(length_s / 180, 1.0), 10.0))
    findings.samples = sampler.samples
    fleet.take_lags()
    sampler.start()
    try:
        started_s = time.monotonic()
        churn = Churn(cluster, fleet, options, findings)
        churn.run(
            started_s + length_s, _throttle_progress(10.0, lambda: time.monotonic() - started_s)
        )
    finally:
        sampler.stop()


def _judge_files(
    cluster: RunningCluster, fleet: SimulatedFleet, options: Options, findings: Findings
) -> None:
    """Wait until every agent has exactly the files that the manager assigned to it.

    Differences that remain after a timeout are added to `findings`.
    """
    names = [EVERYWHERE, *(format_service_name(n) for n in range(1, options.services + 1))]

    def lacking() -> list[str]:
        wanted = _fetch_expected_files(cluster, names, options.seed)
        found = {
            (agent, service): fleet.read(agent, service)
            for agent in fleet.names
            for service in fleet.list_services(agent)
        }
        findings.files_judged = sum(len(files) for files in found.values())
        return find_wrong_files(wanted, found)

    deadline_s = time.monotonic() + max(60.0, options.behind_s)
    while (faults := lacking()) and time.monotonic() < deadline_s:
        time.sleep(JUDGE_AGAIN_S)
    findings.faults += faults


def _fetch_expected_files(
    cluster: RunningCluster, names: list[str], seed: int
) -> dict[tuple[str, str], dict[str, bytes]]:
    """Ask the manager which files the services in `names` should have on each agent.

    The result maps (agent, service) to {file name: content}.
    """
    wanted: dict[tuple[str, str], dict[str, bytes]] = {}
    for service in names:
        for task in cluster.ok("GET", f"/v1/services/{service}/tasks")["tasks"]:
            wanted[task["node"], service] = {
                reference["target"]: derive_value(
                    seed, reference["source"], reference["version_desired"]
                )
                for reference in task["references"]
            }
    return wanted


def _send_all(cluster: RunningCluster, calls: Iterator[Call]) -> None:
    assert cluster.operator is not None
    context = cluster.operator.context()
    with asyncio.Runner(loop_factory=SourceLoop) as runner:
        runner.run(send_all(cluster.managers[0].api, context, calls, CALLERS))


@contextmanager
def _phase(cluster: RunningCluster, findings: Findings, name: str) -> Iterator[None]:
    """Record a phase's wall time, and the CPU time of the manager and the simulator."""
    pid = cluster.managers[0].pid
    started_s, manager_s, own_s = time.monotonic(), read_cpu_s(pid), time.process_time()
    yield
    findings.phases[name] = {
        "wall": time.monotonic() - started_s,
        "manager CPU": read_cpu_s(pid) - manager_s,
        "simulator CPU": time.process_time() - own_s,
    }
    summary = ", ".join(f"{what} {value:.1f} s" for what, value in findings.phases[name].items())
    _report(f"{name}: {summary}")


def _throttle_progress(period_s: float, passed_s: Callable[[], float]) -> Callable[[str], None]:
    """Return a function that prints progress messages, but at most one every `period_s` seconds.

    Other messages are dropped. `passed_s` returns the time elapsed in the run.
    """
    next_s = 0.0

    def report_if_due(text: str) -> None:
        nonlocal next_s
        if passed_s() >= next_s:
            next_s = passed_s() + period_s
            _report(f"{passed_s():.0f} s: {text}")

    return report_if_due


def _report(text: str) -> None:
    sys.stderr.write(f"{text}\n")
    sys.stderr.flush()
