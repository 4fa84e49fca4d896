"""Processor time of a node on which nothing changes, while its services' health is checked."""

import contextlib
import itertools
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from bench import targets
from bench.release.sides import Extent, compare, stages
from bench.rows import Row
from bench.stage import SECRET, UID, Stage, tree_processor_s
from tests.harness.clusters.running import Process, wait_until

CHECKS: Final = {
    **{f"command-{number}": {"command": ["/bin/true"]} for number in range(5)},
    **{f"process-{number}": {"process": True} for number in range(20)},
}
"""By service; each runs at the default interval."""
ROUNDS: Final = 3


def checks(extent: Extent) -> Iterator[Row]:
    """Measure the agents of both sides, with all their descendants, during the same seconds."""
    with stages("sqlite") as sides, contextlib.ExitStack() as programs:
        # The sides alternate, so that a search of /proc finds the programs of neither sooner.
        for uid, (service, own) in enumerate(itertools.product(CHECKS, sides), UID + 1):
            draft = {
                "name": service, "uid": uid, "gid": uid,
                "references": [{"source": SECRET}], "health": CHECKS[service],
            }  # fmt: skip
            own.cluster.ok("POST", "/v1/services", draft)
            if "process" in CHECKS[service]:
                programs.callback(_start_program(own, service).kill)
        wait_until(lambda: all(map(_is_healthy, sides)), "every service is healthy")
        rounds = [_used_ms_a_second(sides, extent.checks_s) for _ in range(ROUNDS)]
        assert all(map(_is_healthy, sides))
        remark = f"among {len(list(Path('/proc').glob('[0-9]*')))} processes"
    yield compare(targets.CHECKS, "ms/s", list(zip(*rounds, strict=True)), remark)


def _start_program(own: Stage, service: str) -> Process:
    agent = own.agent
    wait_until(lambda: agent.read(service, SECRET), f"{service} has its file")
    argv = [agent.argv[0], "exec", "--run-dir", str(agent.run_dir), "--service", service]
    log = agent.base / "exec.log"
    program = Process(service, [*argv, "--", "sleep", "1d"], log, own.cluster.env)
    program.start()
    return program


def _is_healthy(own: Stage) -> bool:
    tasks = (own.cluster.ok("GET", f"/v1/services/{name}/tasks")["tasks"][0] for name in CHECKS)
    return all(task["health"] == "healthy" for task in tasks)


def _used_ms_a_second(sides: list[Stage], seconds: float) -> list[float]:
    before = {own.agent.pid: tree_processor_s(own.agent.pid) for own in sides}
    time.sleep(seconds)
    return [(tree_processor_s(pid) - before[pid]) / seconds * 1_000 for pid in before]
