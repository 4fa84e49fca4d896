"""The cluster tolerates wrong clocks on its managers.

OpenSSL still sees the real date in the simulation; `test_wrong_clock.py` covers TLS.
"""

import asyncio
import time
from datetime import timedelta

import pytest

from strongroom.cluster.client.context_files import ContextFiles, read_settings
from strongroom.cluster.manager.timekeeping import clocks, time_requests
from strongroom.cluster.pki import ca
from tests.harness.clusters.command_line import open_admin_shell
from tests.harness.simulation.hooked import HOUR_S, PERIOD_S, site
from tests.harness.simulation.processes import InProcessCommandLine, simulated_cluster
from tests.harness.simulation.skipping_loop import LoopClock
from tests.harness.simulation.user import ShellUser

__all__ = ["site"]  # a fixture

WEEKS_S = 14 * 24 * HOUR_S


class ShiftedClock(LoopClock):
    def __init__(self, right, ahead_s):
        vars(self).update(vars(right))
        self.move_calendar(ahead_s)


class ThreeManagers:
    """A simulated cluster of three managers whose clocks a test can shift. Its service `web`
    receives both the current and the previous version of a secret named `key`.
    """

    def __init__(self, cluster):
        self.cluster, self.members = cluster, cluster.members
        self.managers = {manager.name: manager for manager in cluster.managers}
        self.admin = ShellUser(open_admin_shell(cluster, InProcessCommandLine))
        self.admin.run_ok("secret create key -", b"first")
        self.admin.run_ok("service create web --secret source=key,previous")
        self.wait(clocks.COMPARE_S + 2)

    def wait(self, seconds):
        self.members.loop.run_until_complete(asyncio.sleep(seconds))

    def set_clock(self, name, ahead_s):
        self.members.managers[name].clock.machine = ShiftedClock(self.members.clock, ahead_s)

    def error_s(self, name):
        return round(self.members.managers[name].clock.now_s() - self.members.clock.now_s())

    def use_manager(self, name):
        address = f"127.0.0.1:{self.managers[name].api_port}"
        context = ContextFiles(read_settings(self.admin.shell.env)).chosen(None).name
        self.admin.run_ok(f"context use {context} --manager {address}")

    def rotate(self, overlap):
        self.admin.run_ok(f"secret rotate key - --overlap {overlap}", b"second")

    def has_previous(self):
        return self.members.path("n1", "web", "key.previous").exists()

    def find_duty_holder(self):
        return [event.member for event in self.members.events if event.name == "duty.taken"][-1]

    def list_clock_problems(self):
        findings = self.admin.shell.json("status")["findings"]
        return [found["problem"] for found in findings if found["code"] == "clock_differs"]


@pytest.fixture
def three():
    with simulated_cluster(managers=3, agents=1, start_s=time.time() - 5 * HOUR_S) as cluster:
        yield ThreeManagers(cluster)


@pytest.mark.parametrize(
    ("wrong", "ahead_s", "says"),
    [
        ("m1", 2 * HOUR_S, "7200 s (2.0 hours) ahead of"),
        ("m1", -WEEKS_S, "1209600 s (336.0 hours) behind"),
        ("m2", -2 * HOUR_S, "7200 s (2.0 hours) behind"),
        ("m2", WEEKS_S, "1209600 s (336.0 hours) ahead of"),
    ],
)
def test_old_secret_version_gets_its_full_grace_period_right_after_a_clock_jump(
    three, wrong, ahead_s, says
):
    assert three.find_duty_holder() == "m1"
    three.use_manager(wrong)
    three.set_clock(wrong, ahead_s)
    assert three.error_s(wrong) == 0
    three.rotate("30s")
    three.wait(25)
    assert three.has_previous()
    assert three.find_duty_holder() != wrong
    for name in (wrong, "m3"):
        three.use_manager(name)
        assert three.list_clock_problems() == [
            f"the clock of manager {wrong} is {says} the majority's"
        ]
    three.admin.run_ok("status")  # exits with 0
    three.set_clock(wrong, 0)
    three.wait(clocks.COMPARE_S + 2)
    assert not three.has_previous()
    assert three.list_clock_problems() == []


def test_clock_jump_does_not_expire_an_old_secret_version_early_while_a_manager_is_down(three):
    three.rotate("1h")
    three.managers["m3"].stop()
    three.set_clock("m1", WEEKS_S)
    three.wait(30)
    assert three.error_s("m1") == 0
    assert three.has_previous() is True


@pytest.mark.parametrize("wrong", ["m1", "m2"])  # either may win the duties
def test_cluster_restart_with_one_wrong_clock_does_not_expire_an_old_secret_version_early(
    three, wrong
):
    three.rotate("1h")
    for manager in three.managers.values():
        manager.stop()
    three.wait(10)  # the duties become free
    for name in ("m1", "m2"):
        three.managers[name].start()
    three.set_clock(wrong, 2 * HOUR_S)
    three.cluster.unlock_all()
    three.wait(10)
    three.managers["m3"].start()
    three.cluster.unlock_all()
    three.wait(30)
    assert three.error_s(wrong) == 0
    assert three.has_previous() is True


def test_each_manager_uses_its_own_clock_if_no_majority_agrees_on_the_time(three):
    three.set_clock("m2", HOUR_S)
    three.set_clock("m3", 2 * HOUR_S)
    three.wait(clocks.COMPARE_S + 2)
    assert [three.error_s(name) for name in three.managers] == [0, HOUR_S, 2 * HOUR_S]
    three.use_manager("m1")
    three.rotate("1h")
    assert ["no majority agrees" in problem for problem in three.list_clock_problems()] == [
        True,
        True,
    ]


def test_clock_of_a_long_offline_manager_no_longer_influences_the_cluster_time(three, monkeypatch):
    monkeypatch.setattr(clocks, "REMEMBER_S", 20)
    three.managers["m3"].stop()
    three.set_clock("m1", HOUR_S)
    three.wait(25)
    assert three.error_s("m1") == HOUR_S


def test_rotation_right_after_a_clock_jump_does_not_expire_the_old_secret_version_early(three):
    three.members.clock.move_calendar(2 * HOUR_S)
    three.rotate("1h")
    three.wait(20)
    assert [three.error_s(name) for name in three.managers] == [0, 0, 0]
    assert three.has_previous()


@pytest.mark.threat("T-214")
@pytest.mark.control(
    "T-214", without="cluster/manager/timekeeping/time_requests.py::require_identity"
)
def test_manager_cannot_vote_twice_on_the_cluster_time(three, monkeypatch):
    """Managers correct their time by the majority of their clocks. If one of three managers could
    also respond at another's address, its wrong clock would count twice and become the cluster's
    time.
    """
    ports = {three.managers["m3"].join_port: three.managers["m2"].join_port}
    connect = asyncio.open_connection
    monkeypatch.setattr(
        asyncio,
        "open_connection",
        lambda host, port, **options: connect(host, ports.get(port, port), **options),
    )
    three.set_clock("m2", HOUR_S)
    three.wait(clocks.COMPARE_S + 2)
    assert three.error_s("m1") == 0
    monkeypatch.setattr(time_requests, "require_identity", lambda *_: None)
    three.wait(clocks.COMPARE_S + 2)
    assert three.error_s("m1") == HOUR_S


def test_status_warns_of_an_expiring_root_ca_until_ca_rotate(monkeypatch):
    with monkeypatch.context() as founding:
        founding.setattr(ca, "ROOT_LIFE", timedelta(days=365, hours=1))
        with simulated_cluster(start_s=time.time() - 5 * HOUR_S) as cluster:
            founding.undo()
            admin = ShellUser(open_admin_shell(cluster, InProcessCommandLine))
            assert "root authority" not in admin.run_ok("status")
            cluster.members.clock.move_calendar(2 * HOUR_S)
            assert "root authority" in admin.run_ok("status")
            admin.run_ok(f"{admin.command('ca rotate')} --yes")
            assert "root authority" not in admin.run_ok("status")


def test_scheduled_secret_rotation_continues_after_the_clock_jumps_ahead_and_back(site):
    site.admin.run_ok("secret update db --overlap 3m")
    site.skip(2 * PERIOD_S)
    second = site.node.read("web", "db")
    site.skip(-2 * PERIOD_S)
    assert site.party.accepted == {b"first", second} != {b"first"}
    site.wait(90)
    assert site.party.accepted == {second}
    site.skip(PERIOD_S)
    assert site.node.read("web", "db") != second
    assert site.logs_in()


def test_setting_the_clock_back_and_forward_does_not_revoke_the_old_password_early(site):
    site.admin.run_ok("secret rotate db --generate --overlap 1h --detach")
    site.wait(10)
    site.skip(-2 * HOUR_S)
    site.skip(2 * HOUR_S)
    assert len(site.party.accepted) == 2
