"""Checks that Strongroom's volume plugin never delays a compose project that does not use it.

Docker logs a line whenever it must retry a plugin, so the tests need no stopwatch. The benchmark
times the same commands.
"""

import os
import re
import time
from collections.abc import Iterator
from contextlib import contextmanager

from tests.harness.containers.example import ROOT, run_successfully
from tests.harness.containers.machine import DockerHost

DIRECTORY = ROOT / "srv/neighbour"
ENGINE_LOG = ROOT / "var/log/dockerd.log"
COMPOSE = """\
services:
  blog:
    image: BASE_IMAGE
    command: sleep infinity
    stop_signal: SIGKILL
    volumes: ["posts:/posts", "pictures:/pictures"]
volumes: {posts: {}, pictures: {}}
"""


def list_retries() -> list[str]:
    """Return the lines of Docker's log that show it waiting for Strongroom's volume plugin."""
    return re.findall(r"(?m)^.*strongroom.*retrying in.*$", ENGINE_LOG.read_text())


@contextmanager
def expect_no_retry() -> Iterator[None]:
    """Assert that Docker never waits for Strongroom's volume plugin during the `with` block."""
    earlier = len(list_retries())
    yield
    retries = list_retries()[earlier:]
    assert not retries, "\n".join(retries)


def time_command(command: str) -> float:
    """Run a command in the compose project's directory, and return its duration in seconds."""
    DIRECTORY.mkdir(exist_ok=True)
    (DIRECTORY / "compose.yaml").write_text(COMPOSE.replace("BASE_IMAGE", os.environ["BASE_IMAGE"]))
    began = time.monotonic()
    run_successfully(command, as_root=True, directory=DIRECTORY)
    return time.monotonic() - began


def use_docker() -> tuple[float, float]:
    """Return the durations of `docker volume ls` and a fresh `compose up`, and then clean up."""
    seconds = time_command("docker volume ls"), time_command("docker compose up -d")
    time_command("docker compose down --volumes")
    return seconds


def restart_docker() -> float:
    """Restart Docker, and return the seconds from its start until it responds."""
    with DockerHost().docker_stopped():
        began = time.monotonic()
    return time.monotonic() - began


def assert_undisturbed() -> None:
    """Assert that Docker never waits for the volume plugin before, during or after a restart."""
    with expect_no_retry():
        use_docker()
        restart_docker()
        use_docker()
