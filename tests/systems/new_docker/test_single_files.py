"""Tests containers that mount a single secret file with `subpath`, which needs Docker 26."""

from tests.harness.clusters.running import wait_until
from tests.harness.containers.stale_files import (
    IMAGE,
    assert_reported,
    fetch_short_id,
    fetch_volumes,
    read_container_file,
)


def test_container_left_with_an_outdated_secret_by_a_subpath_mount_is_reported_or_restarted(
    machine,
):
    machine.ok("strongroom secret create key -", "first")
    machine.ok("strongroom service create web --secret key")
    for name, restart in (("manual", "false"), ("automatic", "true")):
        machine.ok(
            f"docker volume create -d strongroom -o service=web -o on-change-restart={restart}"
            f" {name}\ndocker run -d --name {name} --restart always --stop-timeout 0 --network none"
            f" --mount src={name},dst=/etc/app.key,volume-subpath=key {IMAGE} sleep infinity"
        )

    def wait_for_value(name, value):
        wait_until(
            lambda: read_container_file(machine, name, "/etc/app.key") == value,
            f"{value} in {name}",
            90,
        )

    machine.ok("strongroom secret rotate key -", "second")
    wait_for_value("automatic", "second")
    wait_for_value("manual", "first")
    restart = f"docker restart {fetch_short_id(machine, 'manual')}"
    assert_reported(machine, "web", "key", "manual", "manual", "stale key", restart)
    machine.ok(restart)
    wait_for_value("manual", "second")
    cured = {name: ([fetch_short_id(machine, name)], "") for name in ("manual", "automatic")}
    wait_until(lambda: fetch_volumes(machine, "web") == cured, "no error")

    # An agent that may not restart misses a change; its successor finds the stale container.
    flags = machine.agent_flags
    machine.stop_agent()
    machine.start_agent(())
    machine.ok("strongroom secret rotate key -", "third")
    assert_reported(machine, "web", "key", "automatic", "automatic", "stale key")
    machine.stop_agent()
    machine.start_agent(flags)
    wait_for_value("automatic", "third")

    machine.power_cut()
    assert not machine.state("manual")["Running"]
    machine.unlock()
    wait_for_value("manual", "third")
    wait_for_value("automatic", "third")

    machine.ok("strongroom service rm web")
    wait_until(lambda: machine.run("docker exec manual test -s /etc/app.key").returncode, "a wipe")
    assert machine.ok("docker exec manual cat /etc/app.key") == ""
