"""Containers that do not read their volume's files, in a real engine: `subpath`, `secrets:`."""

import os

import pytest

from tests.containers.machine import engine_version
from tests.support.running import wait_until

IMAGE = os.environ["BASE_IMAGE"]
FILE = "/run/secrets/pw"
STACK = f"""
version: "3.4"
services:
  app:
    image: {IMAGE}
    container_name: covered
    command: [sleep, infinity]
    stop_grace_period: 0s
    network_mode: none
    volumes: ["files:/run/secrets"]
    secrets: [NAME]
volumes:
  files: {{driver: strongroom, driver_opts: {{service: shop, on-change-restart: "true"}}}}
secrets:
  NAME: {{file: ./on-disk}}
"""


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


def test_file_of_composes_own_secrets_is_reported_and_causes_no_restart_loop(machine):
    machine.ok("strongroom secret create pw -", "first")
    machine.ok("strongroom service create shop --secret pw")
    (machine.directory / "on-disk").write_text("from the disk")
    compose = machine.directory / "docker-compose.yml"

    compose.write_text(STACK.replace("NAME", "other"))
    done = machine.run("docker-compose -p shop up -d")
    assert done.returncode != 0
    assert "read-only file system" in done.stderr

    compose.write_text(STACK.replace("NAME", "pw"))
    machine.ok("docker rm covered; docker-compose -p shop up -d")
    assert read(machine, "covered", FILE) == "from the disk"
    words = ("covers pw", "entry or that mount")
    assert_reported(machine, "shop", "pw", "shop_files", "covered", *words)

    started = machine.state("covered")["StartedAt"]
    machine.ok("strongroom secret rotate pw -", "second")
    wait_until(lambda: machine.state("covered")["StartedAt"] != started, "a restart")
    wait_until(lambda: read(machine, "covered", FILE) == "from the disk", "covered again")
    assert_reported(machine, "shop", "pw", "shop_files", "covered", *words)
    assert machine.log("agent").count("volume.container_restarted") == 1

    if engine_version() == 20:  # its compose has no `!reset`
        compose.write_text(STACK.replace("    secrets: [NAME]\n", ""))
    else:
        override = machine.directory / "docker-compose.override.yml"
        override.write_text("services:\n  app:\n    secrets: !reset []\n")
    machine.ok("docker-compose -p shop up -d")
    assert read(machine, "covered", FILE) == "second"
    cured = {"shop_files": ([short_id(machine, "covered")], "")}
    wait_until(lambda: volumes(machine, "shop") == cured, "no error")
    machine.ok("docker-compose -p shop down --volumes")


@pytest.mark.new_docker
def test_single_file_is_reported_or_restarted_and_comes_up_after_a_power_cut(machine):
    machine.ok("strongroom secret create key -", "first")
    machine.ok("strongroom service create web --secret key")
    for name, restart in (("manual", "false"), ("automatic", "true")):
        machine.ok(
            f"docker volume create -d strongroom -o service=web -o on-change-restart={restart}"
            f" {name}\ndocker run -d --name {name} --restart always --stop-timeout 0 --network none"
            f" --mount src={name},dst=/etc/app.key,volume-subpath=key {IMAGE} sleep infinity"
        )

    def holds(name, value):
        wait_until(lambda: read(machine, name, "/etc/app.key") == value, f"{value} in {name}", 90)

    machine.ok("strongroom secret rotate key -", "second")
    holds("automatic", "second")
    holds("manual", "first")
    restart = f"docker restart {short_id(machine, 'manual')}"
    assert_reported(machine, "web", "key", "manual", "manual", "stale key", restart)
    machine.ok(restart)
    holds("manual", "second")
    cured = {name: ([short_id(machine, name)], "") for name in ("manual", "automatic")}
    wait_until(lambda: volumes(machine, "web") == cured, "no error")

    # An agent that may not restart misses a change; its successor finds the stale container.
    flags = machine.agent_flags
    machine.stop_agent()
    machine.start_agent(())
    machine.ok("strongroom secret rotate key -", "third")
    assert_reported(machine, "web", "key", "automatic", "automatic", "stale key")
    machine.stop_agent()
    machine.start_agent(flags)
    holds("automatic", "third")

    machine.power_cut()
    assert not machine.state("manual")["Running"]
    machine.unlock()
    holds("manual", "third")
    holds("automatic", "third")

    machine.ok("strongroom service rm web")
    wait_until(lambda: machine.run("docker exec manual test -s /etc/app.key").returncode, "a wipe")
    assert machine.ok("docker exec manual cat /etc/app.key") == ""
