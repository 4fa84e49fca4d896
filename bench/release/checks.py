"""Measures the processor time that an otherwise idle agent spends on health checks."""

import contextlib
import itertools
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from bench import targets
from bench.release.sides import Extent, compare, start_testbeds
from bench.rows import Row
from bench.testbed import SECRET, UID, Testbed, read_tree_processor_s
from tests.harness.clusters.running import Process, wait_until

CHECKS: Final[dict[str, dict[str, object]]] = {
    **{f"command-{number}": {"command": ["/bin/true"]} for number in range(5)},
    **{f"process-{number}": {"process": True} for number in range(20)},
}
"""The health check of each service, by service name. All run at the default interval."""
ROUNDS: Final = 3


def measure_health_checks(extent: Extent) -> Iterator[Row]:
    """Compare the processor cost of health checks in this checkout and in the previous release."""
    with start_testbeds("sqlite") as sides, contextlib.ExitStack() as programs:
        # Alternate the releases, so that neither finds its programs earlier in /proc.
        for uid, (service, testbed) in enumerate(itertools.product(CHECKS, sides), UID + 1):
            draft = {
                "name": service, "uid": uid, "gid": uid,
                "references": [{"source": SECRET}], "health": CHECKS[service],
            }  # fmt: skip
            testbed.cluster.ok("POST", "/v1/services", draft)
            if "process" in CHECKS[service]:
                programs.callback(_start_program(testbed, service).kill)
        wait_until(lambda: all(map(_is_healthy, sides)), "every service is healthy")
        rounds = [_measure_ms_per_second(sides, extent.checks_s) for _ in range(ROUNDS)]
        assert all(map(_is_healthy, sides))
        remark = f"among {len(list(Path('/proc').glob('[0-9]*')))} processes"
    yield compare(targets.CHECKS, "ms/s", list(zip(*rounds, strict=True)), remark)


def _start_program(testbed: Testbed, service: str) -> Process:
    agent = testbed.agent
    wait_until(lambda: agent.read(service, SECRET), f"{service} has its file")
    argv = [agent.argv[0], "exec", "--run-dir", str(agent.run_dir), "--service", service]
    log = agent.base / "exec.log"
    program = Process(service, [*argv, "--", "sleep", "1d"], log, testbed.cluster.env)
    program.start()
    return program


def _is_healthy(testbed: Testbed) -> bool:
    tasks = (testbed.cluster.ok("GET", f"/v1/services/{name}/tasks")["tasks"][0] for name in CHECKS)
    return all(task["health"] == "healthy" for task in tasks)


def _measure_ms_per_second(sides: list[Testbed], seconds: float) -> list[float]:
    before = {testbed.agent.pid: read_tree_processor_s(testbed.agent.pid) for testbed in sides}
    time.sleep(seconds)
    return [(read_tree_processor_s(pid) - before[pid]) / seconds * 1_000 for pid in before]
