"""Measures how much `small-cluster` slows down an unrelated compose project on the same Docker.

The project runs `volume ls`, a first `compose up` and a restart of Docker: first on an engine that
has never had Strongroom, and then in each state of the cluster. Docker's shutdown is not timed.
"""

import os
import statistics
import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Final

from tests.harness.containers import guest, neighbour
from tests.harness.containers.example import prepare_user, read_section_commands, remove_example
from tests.harness.containers.guest import START, run_in_cluster_dir

ROUNDS: Final = 5
RESTARTS: Final = 3
TARGET: Final = 1.5
Medians = tuple[float, float, float]
"""The seconds of `volume ls`, of a first `compose up`, and of Docker's start."""


def measure_state(
    enter_again: Callable[[], object] = lambda: None, uses: list[tuple[float, float]] | None = None
) -> Medians:
    """Return the median times of `docker volume ls`, `docker compose up` and Docker's start.

    `enter_again` restores the cluster's state after each restart of Docker. If `volume ls` and
    `compose up` were already timed, pass their times as `uses`.
    """
    lists, ups = zip(*uses or [neighbour.use_docker() for _ in range(ROUNDS)], strict=True)
    starts = []
    for _ in range(RESTARTS):
        starts.append(neighbour.restart_docker())
        enter_again()
    return statistics.median(lists), statistics.median(ups), statistics.median(starts)


def measure_restore() -> Medians:
    """Time Docker commands during `small-cluster restore`, and Docker's start afterwards."""
    run_in_cluster_dir("./small-cluster compose down --volumes")
    uses = []
    with ThreadPoolExecutor() as pool:
        restore = pool.submit(run_in_cluster_dir, read_section_commands("small-cluster#restore")[0])
        while not restore.done():
            uses.append(neighbour.use_docker())
        restore.result()
    run_in_cluster_dir("docker volume create --driver strongroom app")
    return measure_state(guest.wait_until_locked, uses)


def show_row(state: str, medians: Medians, reference: Medians) -> None:
    """Print the median times for `state`, and their ratios to Docker's times without Strongroom."""
    cells = [
        f"{own:.2f} s ({own / plain:.1f}{', missed' if own / plain > TARGET else ''})"
        for own, plain in zip(medians, reference, strict=True)
    ]
    sys.stdout.write(f"| {state} | {' | '.join(cells)} |\n")
    sys.stdout.flush()


def show_table() -> None:
    """Print how long Docker commands take while Strongroom is running, locked, stopped and so on.

    The baseline needs a Docker daemon on which Strongroom was never installed.
    """
    prepare_user()
    # Docker starts this container in every state, as it would a user's other projects.
    run_in_cluster_dir(
        f"docker run -d --restart always --init {os.environ['BASE_IMAGE']} sleep infinity"
    )
    sys.stdout.write("| small cluster | `volume ls` | first `compose up` | Docker's start |\n")
    reference = measure_state()
    show_row("never installed", reference, reference)
    guest.install_cluster()
    run_in_cluster_dir("docker rm --force app", "strongroom backup create /mnt/backups")
    show_row("running", measure_state(lambda: run_in_cluster_dir(START)), reference)
    neighbour.restart_docker()
    guest.wait_until_locked()
    show_row("locked", measure_state(guest.wait_until_locked), reference)
    run_in_cluster_dir("./small-cluster stop")
    show_row(
        "stopped", measure_state(lambda: run_in_cluster_dir("./small-cluster stop")), reference
    )
    show_row("restoring", measure_restore(), reference)
    run_in_cluster_dir("./small-cluster uninstall --yes")
    show_row("uninstalled", measure_state(), reference)
    remove_example()
