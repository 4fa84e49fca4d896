"""Helpers that check how commands report a container whose secret files are out of date."""

import os

from tests.harness.clusters.running import wait_until

IMAGE = os.environ["BASE_IMAGE"]

FILE = "/run/secrets/pw"


def read_container_file(machine, container, file):
    return machine.run(f"docker exec {container} cat {file}").stdout


def fetch_short_id(machine, container):
    return machine.ok(f"docker inspect --format '{{{{.Id}}}}' {container}")[:12]


def fetch_volumes(machine, service):
    """Return each volume's containers and error, as `service ps` reports them."""
    (task,) = machine.json(f"service ps {service}")
    return {row["name"]: (row["containers"], row["error"]) for row in task["volumes"]}


def assert_reported(machine, service, secret, volume, container, *words):
    """Assert that `service ps`, `secret where` and `status` name the container and all `words`."""
    wait_until(
        lambda: words[0] in fetch_volumes(machine, service).get(volume, ((), ""))[1], "a report"
    )
    assert fetch_volumes(machine, service)[volume][0] == []
    for command in (f"service ps {service}", f"secret where {secret}", "status"):
        done = machine.run(f"strongroom {command}")
        for word in (fetch_short_id(machine, container), *words):
            assert word in done.stdout + done.stderr, command
