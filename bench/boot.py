"""Measures how much containers with secret volumes delay Docker's start after a power cut.

Two times count from the power cut: until Docker records the start of a container that has no
volume, and until `docker ps` responds. The managers stay locked meanwhile.
"""

import os
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import datetime
from functools import partial
from typing import Final, NamedTuple

from tests.harness.clusters.running import wait_until

VOLUMES: Final = 20
ROUNDS: Final = 5
UNRELATED: Final = "unrelated"
TIMEOUT_S: Final = 900.0


class BootTimes(NamedTuple):
    """The seconds from each power cut until a container started, and until Docker responded."""

    started: list[float]
    responded: list[float]


def run_docker(*words: str) -> str:
    """Run a `docker` command that must succeed, and return its output."""
    return subprocess.check_output(["docker", *words], text=True, timeout=TIMEOUT_S).strip()


def docker_succeeds(*words: str) -> bool:
    """Run a `docker` command, and return whether it succeeded."""
    return not subprocess.run(["docker", *words], check=False, capture_output=True).returncode


@contextmanager
def run_containers(count: int, *volume_flags: str) -> Iterator[list[str]]:
    """Run `count` containers that each have a volume, and yield their names.

    The container `UNRELATED`, which has no volume, runs too.
    """
    names = [f"boot-{number}" for number in range(count)]
    run = ("run", "--detach", "--restart", "always", "--network", "none", "--name")
    program = (os.environ["BASE_IMAGE"], "sleep", "infinity")
    run_docker(*run, UNRELATED, *program)
    for name in names:
        run_docker("volume", "create", *volume_flags, name)
        mount = ("--volume", f"{name}:/run/secrets")
        if name == names[0]:  # an agent that has just lost or found its manager needs a moment
            probe = ("run", "--rm", "--network", "none", *mount, program[0], "true")
            wait_until(partial(docker_succeeds, *probe), "a volume with files", TIMEOUT_S)
        run_docker(*run, name, *mount, *program)
    yield names
    run_docker("rm", "--force", UNRELATED, *names)
    for name in names:  # an agent in a container may still be starting
        wait_until(partial(docker_succeeds, "volume", "rm", name), "the plugin", TIMEOUT_S)


def measure_boots(count: int, service: str = "", rounds: int = ROUNDS) -> BootTimes:
    """Time Docker's start after simulated power cuts, with `count` containers that have volumes.

    The volumes hold the secrets of `service`. Without `service`, they are Docker's local volumes.
    """
    flags = ("--driver", "strongroom", "--opt", f"service={service}") if service else ()
    boots = BootTimes([], [])
    with run_containers(count, *flags) as names:
        for _ in range(rounds):
            started, responded = measure_boot()
            boots.started.append(started)
            boots.responded.append(responded)
            running = set(run_docker("ps", "--format", "{{.Names}}").split()) & set(names)
            assert running == (set() if service else set(names)), "held ones must not run"
            time.sleep(5)  # let Docker finish starting before the next round
    return boots


def cut_power() -> None:
    """Kill Docker and its containers, and wait until the restarted Docker responds."""
    subprocess.run(["power-cut"], check=False, capture_output=True)
    wait_until(partial(docker_succeeds, "ps"), "the engine", TIMEOUT_S)


def measure_boot() -> tuple[float, float]:
    """Cut the power; return the seconds until `UNRELATED` runs, and until `docker ps` responds."""
    began = time.time()
    cut_power()
    responded = time.time()
    moment = run_docker("inspect", "--format", "{{.State.StartedAt}}", UNRELATED)
    started = datetime.fromisoformat(moment).timestamp()
    assert started > began, "the unrelated container did not start"
    return started - began, responded - began
