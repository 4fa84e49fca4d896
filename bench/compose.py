"""Measures `docker compose up` with Strongroom's volumes, and with Docker's secrets from files.

The two variants take turns to start the same PostgreSQL, and to remove it with its data. A rotation
is timed from the operator's command until a process in the container reads the new value. Then
`bench.boot` times boots with a locked manager, for each way to run the agent.

`bench.neighbours` runs first, because it needs an unused Docker engine. With the argument
`neighbours`, nothing else runs.
"""

import os
import statistics
import sys
import time
from collections.abc import Sequence
from datetime import datetime
from typing import Final

from bench import boot, neighbours, targets
from tests.harness.containers.example import (
    CLUSTER,
    EXAMPLE,
    KEY,
    LAB,
    ROOT,
    SECRET,
    find_container,
    remove_example,
    run_on_host,
    run_successfully,
    start_example,
    wait_until,
)  # fmt: skip
from tests.harness.containers.machine import DockerHost

ROUNDS: Final = 9
FILES: Final = """
version: "3.4"
services:
  db:
    image: ${DB_IMAGE}
    environment: {POSTGRES_USER: nextcloud, POSTGRES_PASSWORD_FILE: /run/secrets/db-password}
    secrets: [db-password]
    volumes: ["db-data:/var/lib/postgresql/data"]
volumes: {db-data: {}}
secrets: {db-password: {file: ./db-password}}
"""
SPEC: Final = ROOT / "etc/docker/plugins/strongroom.spec"
READY: Final = "ready to accept connections"
WATCH: Final = f'old=$(<{SECRET}); while [[ $(<{SECRET}) == "$old" ]]; do :; done; date +%s.%N'
ROTATE: Final = "date +%s.%N; strongroom secret rotate db-password --generate password"


def main() -> int:
    """Run the compose benchmarks, print the results, and return the exit code."""
    if "STRONGROOM_LAB" not in os.environ:
        sys.stderr.write("run it by `make bench-compose`, which starts an engine\n")
        return 2
    neighbours.show_table()
    if sys.argv[1:] == ["neighbours"]:
        return 0
    start_example()
    (LAB / EXAMPLE / "files.yml").write_text(FILES)
    (LAB / EXAMPLE / "db-password").write_text("not-generated")
    run_successfully("docker compose down --volumes --timeout 2\n")
    own, files = [], []
    for _ in range(ROUNDS):
        own.append(time_compose_up("docker compose"))
        files.append(time_compose_up("docker compose -f files.yml"))
    run_successfully("docker compose up -d db\n")
    rotations = [time_rotation() for _ in range(ROUNDS)]
    show_times("`up` to a ready PostgreSQL, driver: strongroom", own)
    show_times("`up` to a ready PostgreSQL, Docker's secrets from files", files)
    show_times("`secret rotate` to the file in the running container", rotations)
    run_successfully("docker compose down --volumes --timeout 2\n")
    boots = measure_agent_in_container()
    remove_example()
    local = boot.measure_boots(boot.VOLUMES)
    show_boots("no other container", boot.measure_boots(0), local)
    show_boots(f"{boot.VOLUMES} local volumes", local, local)
    for what, found in (measure_agent_on_host() | boots).items():
        show_boots(what, found, local)
    return 0


def measure_agent_in_container() -> dict[str, boot.BootTimes]:
    """Time Docker's start after power cuts, with the agent in a container.

    The measurement is repeated without the file that registers the volume plugin with Docker.
    """
    what = "volumes, agent in a container"
    found = {f"{boot.VOLUMES} {what}": boot.measure_boots(boot.VOLUMES, "db")}
    run_successfully(f"./small-cluster start --key /{KEY.relative_to(ROOT)}\n")
    SPEC.unlink()
    found[f"2 {what}, no {SPEC.name}"] = boot.measure_boots(2, "db", rounds=1)
    return found


def measure_agent_on_host() -> dict[str, boot.BootTimes]:
    """Time boots of a machine whose manager and socket-activated agent run on the host."""
    machine = DockerHost()
    machine.install()
    machine.ok("strongroom secret create db-password --generate password")
    machine.ok("strongroom service create db --secret db-password")
    found = boot.measure_boots(boot.VOLUMES, "db")
    machine.remove()
    return {f"{boot.VOLUMES} volumes, agent on the host": found}


def show_boots(what: str, boots: boot.BootTimes, local: boot.BootTimes) -> None:
    """Print the times in `boots`, and the delay compared with Docker's `local` volumes."""
    later = statistics.median(boots.started) - statistics.median(local.started)
    delay = f"{later:+.2f} s{', missed' if later > targets.BOOT_DELAY_S else ''}"
    show_times(f"boot, {what}: an unrelated container starts ({delay})", boots.started)
    show_times(f"boot, {what}: `docker ps` responds", boots.responded)


def time_compose_up(compose: str) -> float:
    """Return the seconds from `compose up` until PostgreSQL is ready; then remove the project."""
    began = time.time()
    run_successfully(f"{compose} up -d db\n")
    wait_until(lambda: read_ready_time() is not None, "the database is ready")
    ready = read_ready_time()
    assert ready is not None
    run_successfully(f"{compose} down --volumes --timeout 2\n")
    return ready - began


def read_ready_time() -> float | None:
    """Return the Unix time at which PostgreSQL logged that it is ready, or None if it has not."""
    lines = run_on_host(
        f"docker logs --timestamps {find_container('db')} 2>&1\n"
    ).stdout.splitlines()
    moments = [line.split()[0][:26] for line in lines if READY in line]
    return datetime.fromisoformat(f"{moments[0]}+00:00").timestamp() if moments else None


def time_rotation() -> float:
    """Return the seconds from `secret rotate` until the running container reads the new value."""
    seen, began = run_successfully(
        f"docker exec {find_container('db')} bash -c '{WATCH}' >seen &\n"
        "sleep 1\n"
        f"docker exec {find_container('operator', CLUSTER)} sh -c '{ROTATE}' >began\n"
        "wait\n"
        "cat seen; head -n 1 began\n"
    ).split()
    return float(seen) - float(began)


def show_times(what: str, seconds: Sequence[float]) -> None:
    """Print the label `what` with the median, minimum and maximum of `seconds`."""
    middle = statistics.median(seconds)
    sys.stdout.write(f"{what}: {middle:.2f} s ({min(seconds):.2f} to {max(seconds):.2f})\n")
    sys.stdout.flush()


if __name__ == "__main__":
    sys.exit(main())
