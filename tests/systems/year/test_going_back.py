"""An installation is upgraded and then downgraded, while its application keeps logging in."""

import pytest

from tests.harness.documentation.how_to_pages import SETUP, read_page_commands
from tests.systems.year import packages
from tests.systems.year.owner import new_owner

pytestmark = pytest.mark.needs_root

EARLIER = "0.5.0"


def an_unfinished_upgrade(owner):
    owner.install_package(owner.desk)
    owner.type(owner.desk, SETUP)
    assert EARLIER not in owner.desk.ok("strongroom --version")


def the_way_back(owner):
    owner.install_package(owner.desk, packages.RELEASES[EARLIER])
    for command in (
        *read_page_commands("upgrade#prepare-agents-for-060-or-earlier"),
        *read_page_commands("upgrade#go-back"),
    ):
        owner.type(owner.desk, command)
    assert EARLIER in owner.desk.ok("/opt/strongroom/bin/strongroom-agent --version")


def test_downgrade_causes_no_failed_login_and_keeps_rotated_passwords():
    with new_owner() as owner:
        owner.type(owner.add_machine("m1", "10.0.0.1", packages.RELEASES[EARLIER]), SETUP)
        owner.deploy()
        owner.live_through(an_unfinished_upgrade)
        owner.live_through(the_way_back)
