"""The `machine` fixture's simulated power cut erases delivered secrets and locks the manager."""

import os

from tests.harness.clusters.running import wait_until

READ = f"docker run --rm -v web:/run/secrets {os.environ['BASE_IMAGE']} cat /run/secrets/key"


def test_secret_is_unavailable_after_a_power_cut_until_the_manager_is_unlocked(machine):
    machine.ok("strongroom secret create key -", "first-value")
    machine.ok("strongroom service create web --secret key")
    machine.ok("docker volume create --driver strongroom --opt wait=1 web")
    wait_until(lambda: machine.run(READ).stdout == "first-value", "the value in a container")
    machine.power_cut()
    assert machine.run(READ).returncode != 0
    machine.unlock()
    wait_until(lambda: machine.run(READ).stdout == "first-value", "the value again")
