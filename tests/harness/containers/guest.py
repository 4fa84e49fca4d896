"""Runs the `small-cluster` package with one application: the container and volume `app`."""

import os
import subprocess

from tests.harness.containers.example import (
    CLUSTER,
    LAB,
    SMALL_CLUSTER,
    find_container,
    run_on_host,
    run_successfully,
    wait_until,
)

START = "./small-cluster start --key /mnt/usb/unlock.key"
STAND_IN = "strongroom-stand-in"
VALUE = "Zq81kkPw0o2"
RUN = "docker run --network none --volume app:/run/secrets"


def run_in_cluster_dir(*commands: str) -> str:
    """Run commands in the small cluster's directory, assert success, and return all output."""
    return run_successfully("\n".join(["exec 2>&1", *commands]), directory=LAB / SMALL_CLUSTER)


def try_in_cluster_dir(command: str) -> subprocess.CompletedProcess[str]:
    """Run a command that may fail in the small cluster's directory."""
    return run_on_host(command, directory=LAB / SMALL_CLUSTER)


def install_cluster(flags: str = "", project: str = "") -> None:
    """Start a new small cluster, and the container `app` with its secret."""
    run_in_cluster_dir(
        "rm -f /mnt/usb/unlock.key",
        f"STRONGROOM_PROJECT={project} {START} {flags}",
        f"printf {VALUE} | strongroom secret create key",
        "strongroom service create app --secret key",
    )
    start_application()


def start_application() -> None:
    run_in_cluster_dir(
        "docker volume create --driver strongroom app",
        f"{RUN} -d --name app --restart always --init {os.environ['BASE_IMAGE']} sleep infinity",
    )


def read_secret(name: str = "app") -> str:
    """Return /run/secrets/key as the container `name` reads it, or "" if it cannot."""
    return try_in_cluster_dir(f"docker exec {name} cat /run/secrets/key").stdout


def wait_for_secret(name: str = "app") -> None:
    wait_until(lambda: read_secret(name) == VALUE, f"container {name} has its secret")


def wait_until_locked() -> None:
    """Wait until the agent and the still locked manager run again after a restart of Docker."""

    def read_state() -> str:
        status = "strongroom status --admin-socket --quiet"
        return try_in_cluster_dir(f"docker exec {find_container('m1', CLUSTER)} {status}").stdout

    wait_until(lambda: read_state() == "locked\n", "the manager is locked")
    wait_until(
        lambda: try_in_cluster_dir("docker volume inspect app").returncode == 0,
        "the agent responds",
    )


def list_containers() -> list[str]:
    return run_in_cluster_dir("docker ps --all --format '{{.Names}}'").split()
