"""On a terminal, `secret inspect` answers the usual questions about a secret on one screen."""

import asyncio
import re

from strongroom.cluster.cli.main import main
from tests.harness.fakes.screen import capture_screen
from tests.harness.simulation.hooked import site
from tests.harness.simulation.user import admin, cluster, enrol_operator

__all__ = ["admin", "cluster", "site"]  # fixtures


def wait(cluster, seconds):
    cluster.members.loop.run_until_complete(asyncio.sleep(seconds))


def inspect_on_terminal(user, *names):
    with capture_screen(80, **user.shell.env) as screen:
        assert main(["secret", "inspect", *names]) == 0
    assert len(screen.lines()) < 24 * len(names)
    return " ".join(" ".join(screen.lines()).split())


def test_overview_fits_one_screen_after_many_rotations_and_its_four_views_work(cluster, admin):
    for number in range(12):
        admin.run_ok("secret rotate db", f"value {number}".encode())
    admin.run_ok("secret update db --keep 2")
    wait(cluster, 60)
    shown = inspect_on_terminal(admin, "db")
    assert re.match(r"db: version 13 \(created .*?\), used by web Version 13 is on 1 node", shown)
    assert "it has no schedule. Older values stored: 12, 11 (it keeps up to 2 " in shown
    assert "May be used by admin." in shown
    views = re.findall("`strongroom (.*?)`", shown)
    assert [view.split()[1] for view in views] == ["versions", "rotation", "where", "access"]
    for view in views:
        admin.run_ok(view)


def test_overview_names_the_node_that_a_paused_rollout_leaves_behind(cluster, admin):
    cluster.add_agent(name="n2")
    admin.run_ok("service update web --global")
    admin.run_ok("secret rotate db --update-canary 1 --update-monitor 1h --detach", b"two")
    admin.run_failing(4, "rollout wait db --timeout 5s")
    admin.run_ok("rollout pause db")
    shown = inspect_on_terminal(admin, "db")
    nodes = re.search(r"2 is on 1 node \((n.)\)\. Version 1 is still on 1 node \((n.)\)", shown)
    assert set(nodes.groups()) == {"n1", "n2"}
    assert "paused" in admin.run_ok(re.search("is paused; .*?`strongroom (.*?)`", shown)[1])


def test_overview_shows_the_schedule_and_a_revocation_that_waits_for_a_pin(site):
    site.admin.run_ok("service create old --secret source=db,version=1")
    site.admin.run_ok("secret rotate db --generate")
    shown = inspect_on_terminal(site.admin, "db")
    assert "Version 1 is still on 1 node (n1), pinned by old." in shown
    assert re.search(r"Rotates every 8h \(password.*\) by the hook party, next in ", shown)
    assert "Version 1 must still be revoked: " in shown


def test_member_who_may_only_view_learns_no_hidden_name_and_causes_no_refusal(cluster, admin):
    bob = enrol_operator(cluster, admin, "bob")
    admin.run_ok("secret label db --label-add team=shop")
    admin.run_ok("team create shop --member bob:view --grant team=shop:view")
    shown = inspect_on_terminal(bob, "db")
    assert "used by 1 of another team Version 1 is on 1 node" in shown
    assert "May be used by admins, and by deployers and teams" in shown
    assert "web" not in shown
    bob.run_failing(3, "secret rm db")  # is written together with any earlier refusal
    wait(cluster, 30)
    refused = admin.run_ok("audit query --refused")
    assert "secret.remove" in refused
    assert "secret.access" not in refused
