"""An upgrade of three managers is begun, taken back and then completed, while an application keeps
logging in.
"""

import json

import pytest

from strongroom import __version__
from strongroom.cluster.protocol.store_format import NEWEST_FORMAT
from tests.harness.documentation.how_to_pages import SETUP, read_page_commands
from tests.harness.release.history import PREVIOUS_VERSION
from tests.systems.year.owner import growth_to_three_managers, new_owner
from tests.systems.year.packages import PREVIOUS_COMMIT

pytestmark = pytest.mark.needs_root

AGENT_VERSION = "/opt/strongroom/bin/strongroom-agent --version"


def upgrade(owner, machine):
    owner.install_package(machine)
    owner.type(machine, SETUP)
    assert __version__ in machine.ok(AGENT_VERSION)


def read_format(owner):
    return json.loads(owner.desk.ok("strongroom status --format json"))["format"]


def three_managers_of_the_previous_release(owner):
    growth_to_three_managers(owner, PREVIOUS_COMMIT)


def an_upgrade_of_the_first_manager(owner):
    upgrade(owner, owner.desk)


def the_way_back(owner):
    owner.install_package(owner.desk, PREVIOUS_COMMIT)
    for command in read_page_commands("upgrade#go-back"):
        owner.type(owner.desk, command)
    assert PREVIOUS_VERSION in owner.desk.ok(AGENT_VERSION)


def an_upgrade_of_all_managers(owner):
    for machine in owner.machines.values():
        upgrade(owner, machine)


def test_going_back_and_upgrading_again_cause_no_failed_login_and_keep_rotated_passwords():
    with new_owner() as owner:
        owner.set_up_first_machine(PREVIOUS_COMMIT)
        owner.deploy()
        owner.live_through(three_managers_of_the_previous_release)
        owner.live_through(an_upgrade_of_the_first_manager)
        owner.live_through(the_way_back)
        assert read_format(owner) < NEWEST_FORMAT
        owner.live_through(an_upgrade_of_all_managers)
        assert read_format(owner) == NEWEST_FORMAT
