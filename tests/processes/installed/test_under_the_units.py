"""Test the README's installation under systemd. Longer tests are in tests/systems/year."""

import re

import pytest

from tests.harness.documentation.how_to_pages import SETUP
from tests.harness.release.history import read_released_files
from tests.systems.year.owner import FIRST_SETUP, new_owner

pytestmark = pytest.mark.needs_root
UNIT = "/etc/systemd/system/strongroom-manager.service"


def restart_manager(owner):
    owner.desk.ok("sudo systemctl restart strongroom-manager")


def test_installed_cluster_rotates_secrets_after_a_systemd_unit_upgrade_and_a_restart():
    """The manager first runs under an edited systemd unit file of release 0.4.0, where etcd and
    rotation hooks must work once it has the line that `strongroom setup` asks for. Setup then
    replaces the unedited file with the current one.
    """

    def renew_unit(owner):
        owner.desk.ok(f"sudo tee {UNIT}", unit)
        assert "install strongroom-manager.service" in owner.type(owner.desk, SETUP)

    (unit,) = read_released_files("0.4.0", "packaging/systemd/strongroom-manager.service").values()
    with new_owner() as owner:
        owner.type(owner.add_machine("m1", "10.0.0.1"), f"{FIRST_SETUP} --engine etcd")
        owner.desk.ok(f"sudo tee {UNIT}", unit + b"# edited\n")
        refused = owner.desk.run(SETUP)
        assert refused.returncode == 1
        (line,) = re.findall(r"add `(.*?)` below", refused.stderr.decode())
        owner.desk.ok(f"sudo sed -i '/^SystemCallFilter=~/a {line}' {UNIT}")
        owner.desk.ok(f"sudo systemctl daemon-reload && {SETUP}")
        owner.deploy()
        owner.live_through(renew_unit)
        owner.live_through(restart_manager)
        # It exits with 6 unless the agent's unit lets a command run beside the program.
        owner.desk.ok("strongroom service update web --health-cmd /bin/true")
