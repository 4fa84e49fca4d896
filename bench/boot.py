"""Measures how long an engine's start takes after a power cut, beside containers with volumes.

Each figure counts from the power cut: until a container without any volume has started, by the
engine's own record, and until `docker ps` has responded. No manager is unlocked meanwhile.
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


class Boots(NamedTuple):
    """The seconds of each round."""

    started: list[float]
    responded: list[float]


def docker(*words: str) -> str:
    """Return what a command that must succeed prints."""
    return subprocess.check_output(["docker", *words], text=True, timeout=TIMEOUT_S).strip()


def succeeds(*words: str) -> bool:
    """Return whether a command of the engine succeeds."""
    return not subprocess.run(["docker", *words], check=False, capture_output=True).returncode


@contextmanager
def containers(count: int, *volume_flags: str) -> Iterator[list[str]]:
    """Run the unrelated container, and others with a volume each; yield the names of those."""
    names = [f"boot-{number}" for number in range(count)]
    run = ("run", "--detach", "--restart", "always", "--network", "none", "--name")
    program = (os.environ["BASE_IMAGE"], "sleep", "infinity")
    docker(*run, UNRELATED, *program)
    for name in names:
        docker("volume", "create", *volume_flags, name)
        mount = ("--volume", f"{name}:/run/secrets")
        if name == names[0]:  # an agent that has just lost or found its manager needs a moment
            probe = ("run", "--rm", "--network", "none", *mount, program[0], "true")
            wait_until(partial(succeeds, *probe), "a volume with files", TIMEOUT_S)
        docker(*run, name, *mount, *program)
    yield names
    docker("rm", "--force", UNRELATED, *names)
    for name in names:  # an agent in a container may still be starting
        wait_until(partial(succeeds, "volume", "rm", name), "the plugin", TIMEOUT_S)


def measure_boots(count: int, service: str = "", rounds: int = ROUNDS) -> Boots:
    """Cut the power under `count` containers. `service`: of their volumes; "": local ones."""
    flags = ("--driver", "strongroom", "--opt", f"service={service}") if service else ()
    boots = Boots([], [])
    with containers(count, *flags) as names:
        for _ in range(rounds):
            started, responded = measure_boot()
            boots.started.append(started)
            boots.responded.append(responded)
            running = set(docker("ps", "--format", "{{.Names}}").split()) & set(names)
            assert running == (set() if service else set(names)), "held ones must not run"
            time.sleep(5)  # the next round does not begin with this one's work
    return boots


def cut_power() -> None:
    """End the engine with its containers; return when it responds again."""
    subprocess.run(["power-cut"], check=False, capture_output=True)
    wait_until(partial(succeeds, "ps"), "the engine", TIMEOUT_S)


def measure_boot() -> tuple[float, float]:
    """Return the seconds until the unrelated container runs, and until `docker ps` responds."""
    began = time.time()
    cut_power()
    responded = time.time()
    moment = docker("inspect", "--format", "{{.State.StartedAt}}", UNRELATED)
    started = datetime.fromisoformat(moment).timestamp()
    assert started > began, "the unrelated container did not start"
    return started - began, responded - began
