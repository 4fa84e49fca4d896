"""What a container reads in its volume, and what the product reports about that."""

import os

from tests.harness.clusters.running import wait_until

IMAGE = os.environ["BASE_IMAGE"]

FILE = "/run/secrets/pw"


def read(machine, container, file):
    return machine.run(f"docker exec {container} cat {file}").stdout


def short_id(machine, container):
    return machine.ok(f"docker inspect --format '{{{{.Id}}}}' {container}")[:12]


def volumes(machine, service):
    """Return the containers and the error of each volume, by `service ps`."""
    (task,) = machine.json(f"service ps {service}")
    return {one["name"]: (one["containers"], one["error"]) for one in task["volumes"]}


def assert_reported(machine, service, secret, volume, container, *words):
    """Each of the three commands names the container, the file and the next step."""
    wait_until(lambda: words[0] in volumes(machine, service).get(volume, ((), ""))[1], "a report")
    assert volumes(machine, service)[volume][0] == []
    for command in (f"service ps {service}", f"secret where {secret}", "status"):
        done = machine.run(f"strongroom {command}")
        for word in (short_id(machine, container), *words):
            assert word in done.stdout + done.stderr, command
