"""Service certificates stay valid even if no majority of managers agrees on the time."""

import contextlib
import os
import subprocess
import time
from unittest import mock

import pytest

from strongroom.cluster.control.operations.service_certificates import PER_LIFE, ServiceCertificates
from tests.harness.clusters.running import wait_until
from tests.harness.simulation.network import MEMBER
from tests.harness.simulation.processes import simulated_cluster

MINUTE, HOUR = 60, 3_600


class Site:
    """A simulated cluster for testing a service's TLS certificate while clocks are wrong.

    `ahead_s` maps the name of a manager or node to the seconds by which its clock is ahead.
    """

    def __init__(self, cluster):
        self.cluster, self.agent, self.ahead_s = cluster, cluster.agents[0], {}
        self.true_s = cluster.members.clock.now_s
        cluster.members.clock.now_s = lambda: self.true_s() + self.ahead_s.get(MEMBER.get(), 0)

    def create_service(self):
        self.cluster.create_service("web", 27_100, certificate=True)
        wait_until(self.read_certificate, "the service has a certificate")
        return self.read_certificate()

    def read_certificate(self):
        return self.agent.read("web", "tls.crt")

    def is_valid(self, later_s=0):
        """Return whether OpenSSL would accept the certificate of the service `web` in `later_s`
        seconds, judged by a correct clock.
        """
        verify = ("openssl", "verify", "-attime", str(int(self.true_s() + later_s)))
        files = ("-CAfile", "ca.crt", "tls.crt")
        return not subprocess.call((*verify, *files), cwd=self.agent.mount("web"))

    def assert_stays_valid(self, seconds):
        for _ in range(seconds // 5):
            time.sleep(5)
            assert self.is_valid()

    def find_manager(self):
        log = self.cluster.members.logs[self.agent.name]
        address = [line["manager"] for line in log if line["event"] == "link.opened"][-1]
        return next(manager.name for manager in self.cluster.managers if manager.api == address)

    def rotate_authority(self):
        self.cluster.ok("POST", "/v1/authorities/workload/rotate")

    def list_steps(self):
        rows = self.cluster.ok("GET", "/v1/authorities")["authorities"]
        return [row["step"] for row in rows if row["step"]]


@contextlib.contextmanager
def new_site(managers=1, **settings):
    with simulated_cluster(managers, agents=1, **settings) as cluster:
        yield Site(cluster)


@pytest.mark.parametrize("first", ["node", "manager"])
def test_certificate_is_renewed_once_node_and_manager_clocks_both_jump_ahead(first):
    with new_site() as site:
        site.create_service()
        order = [site.agent.name, site.find_manager()][:: 1 if first == "node" else -1]
        for later_s in (3 * HOUR, 6 * HOUR):
            site.ahead_s[order[0]] = later_s
            time.sleep(100)
            site.ahead_s[order[1]] = later_s
            time.sleep(10)
            assert site.is_valid(later_s)
        assert site.agent.text().count("certificate.received") == 3


@pytest.mark.parametrize("error_s", [-2 * HOUR, pytest.param(2 * HOUR, marks=pytest.mark.long)])
def test_service_certificates_stay_valid_if_one_of_two_managers_has_a_wrong_clock(error_s):
    with new_site(managers=2, service_ttl_s=MINUTE) as site:
        site.ahead_s = {site.find_manager(): error_s}
        site.create_service()
        assert site.is_valid()
        site.ahead_s = {site.find_manager(): error_s}
        site.assert_stays_valid(70)
        assert "session.lost" not in site.agent.text()


@pytest.mark.long
def test_ca_rotation_keeps_certificates_valid_despite_a_wrong_manager_clock():
    with new_site(managers=2) as site:
        site.create_service()
        old_authority = site.agent.read("web", "ca.crt")
        site.ahead_s = {site.find_manager(): 20 * MINUTE}
        site.rotate_authority()
        site.assert_stays_valid(4 * MINUTE)
        assert site.list_steps() == []
        assert old_authority not in site.agent.read("web", "ca.crt")


@pytest.mark.parametrize("error_s", [-2 * HOUR, 2 * HOUR])
def test_ca_rotation_in_a_single_manager_cluster_waits_while_the_managers_clock_is_wrong(error_s):
    with new_site() as site:
        first = site.create_service()
        site.ahead_s = {site.find_manager(): error_s}
        site.rotate_authority()
        time.sleep(90)
        site.agent.stop()
        site.agent.start()
        time.sleep(30)
        assert site.read_certificate() == first
        assert site.list_steps() == [1]
        site.ahead_s = {}
        time.sleep(10)
        assert site.read_certificate() != first
        assert site.is_valid()


@pytest.mark.parametrize(
    ("managers", "error_s"), [(1, -2 * HOUR), (1, -310), (1, 40), (1, 2 * HOUR), (2, 2 * HOUR)]
)
def test_wrong_node_clock_causes_no_extra_or_missed_certificate_renewals(managers, error_s):
    with new_site(managers, service_ttl_s=MINUTE) as site:
        site.create_service()
        site.ahead_s = {site.agent.name: error_s}
        site.assert_stays_valid(115)
        assert site.agent.text().count("certificate.received") <= 4


@pytest.mark.long
def test_certificate_is_renewed_after_agent_restarts_with_its_clock_set_back():
    """To an agent whose clock was set back, its old certificate looks recent, and a new one looks
    not yet valid. If it kept the old certificate for either reason, that certificate would expire
    while the service uses it.
    """
    with new_site(service_ttl_s=10 * MINUTE) as site:
        site.create_service()
        issued_s = site.true_s()
        time.sleep(290)
        os.utime(site.agent.mount("web") / "tls.crt", (issued_s, issued_s))  # not by the real clock
        site.agent.stop()
        site.ahead_s = {site.agent.name: -310}
        site.agent.start()
        time.sleep(320)
        assert site.is_valid()


def test_node_with_wrong_clock_stays_below_the_certificate_request_limit():
    """A node whose clock is far ahead sees each new certificate as too old, and asks for another.
    Each request that is granted counts towards a rate limit, and the test grants them all. If the
    node reached that limit, its regular renewals would be refused too.
    """
    issues = mock.patch.object(ServiceCertificates, "would_fit", return_value=True)
    with new_site() as site, issues as would_fit:
        site.create_service()
        site.ahead_s = {site.agent.name: 2 * HOUR}
        time.sleep(6 * MINUTE)
        assert 1 < would_fit.call_count < PER_LIFE / 2


def test_offline_agent_logs_overdue_renewal_once_and_certificate_expiry_once():
    with new_site(service_ttl_s=MINUTE) as site:
        site.create_service()
        site.cluster.managers[0].stop()
        site.agent.stop()
        site.agent.start()
        time.sleep(90)
        log = site.cluster.members.logs[site.agent.name]
        overdue, expired = (line["reason"] for line in log if line["event"] == "certificate.failed")
        assert "is overdue" in overdue
        assert "has expired (it is valid from" in expired
        site.cluster.managers[0].start()
        site.cluster.unlock_all()
        time.sleep(10)
        assert site.is_valid()
