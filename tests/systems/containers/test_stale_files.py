"""The agent reports a container in which Compose's `secrets:` hides a delivered file."""

from tests.harness.clusters.running import wait_until
from tests.harness.containers.machine import fetch_docker_version
from tests.harness.containers.stale_files import (
    FILE,
    IMAGE,
    assert_reported,
    fetch_short_id,
    fetch_volumes,
    read_container_file,
)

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


def test_agent_reports_a_secret_file_that_is_shadowed_by_a_compose_secret(machine):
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
    assert read_container_file(machine, "covered", FILE) == "from the disk"
    words = ("covers pw", "entry or that mount")
    assert_reported(machine, "shop", "pw", "shop_files", "covered", *words)

    started = machine.state("covered")["StartedAt"]
    machine.ok("strongroom secret rotate pw -", "second")
    wait_until(lambda: machine.state("covered")["StartedAt"] != started, "a restart")
    wait_until(
        lambda: read_container_file(machine, "covered", FILE) == "from the disk", "covered again"
    )
    assert_reported(machine, "shop", "pw", "shop_files", "covered", *words)
    assert machine.log("agent").count("volume.container_restarted") == 1

    if fetch_docker_version() == 20:  # its compose has no `!reset`
        compose.write_text(STACK.replace("    secrets: [NAME]\n", ""))
    else:
        override = machine.directory / "docker-compose.override.yml"
        override.write_text("services:\n  app:\n    secrets: !reset []\n")
    machine.ok("docker-compose -p shop up -d")
    assert read_container_file(machine, "covered", FILE) == "second"
    cured = {"shop_files": ([fetch_short_id(machine, "covered")], "")}
    wait_until(lambda: fetch_volumes(machine, "shop") == cured, "no error")
    machine.ok("docker-compose -p shop down --volumes")
