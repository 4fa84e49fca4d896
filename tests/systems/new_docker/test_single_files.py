"""Containers that mount one file of a volume by `subpath`, which Docker has since 26."""

from tests.harness.clusters.running import wait_until
from tests.harness.containers.stale_files import IMAGE, assert_reported, read, short_id, volumes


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
