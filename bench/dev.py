"""Measures how long `strongroom dev` takes to start its command, and to clean up afterwards."""

import resource
import subprocess
import time
from collections.abc import Iterator

from bench.rows import Row
from bench.targets import DEV_READY
from bench.testbed import Size
from tests.harness.clusters.dev import STRONGROOM


def measure_dev(size: Size) -> Iterator[Row]:
    """Time several runs of `strongroom dev`, after an untimed run that warms the caches."""
    ready, ended, used = zip(*[_run_once() for _ in range(size.starts + 1)][1:], strict=True)
    yield Row.of(DEV_READY, "s", ready, note="until its command runs")
    yield Row.of("strongroom dev, removed", "s", ended, note="from the end of its command")
    yield Row.of("strongroom dev, processor time", "s", used, note="all processes, start to end")


def _run_once() -> tuple[float, float, float]:
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    started = time.perf_counter()
    with subprocess.Popen([STRONGROOM, "dev", "-q", "--", "echo"], stdout=subprocess.PIPE) as run:
        assert run.stdout is not None
        assert run.stdout.readline() == b"\n"
        ready = time.perf_counter()
    ended = time.perf_counter()
    assert run.returncode == 0
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    used = after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime
    return ready - started, ended - ready, used
