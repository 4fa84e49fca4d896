"""Warnings and deadlines that the previous release stored, and no story has, survive an upgrade."""

import subprocess

import pytest

from tests.harness.clusters.running import empty_cluster, wait_until
from tests.harness.host.faketime import build_faketime_environment
from tests.harness.release.releases import NEW, PREVIOUS, ReleaseCluster
from tests.harness.release.third_party import CredentialServer

pytestmark = pytest.mark.needs_root

CREATE_HOOKED = (
    "secret", "create", "db", "-", "--generate", "password", "--rotate-every", "30d",
    "--hook", "party",
)  # fmt: skip


@pytest.fixture
def site():
    """A manager of the previous release with the hook `party`, and no node yet."""
    with empty_cluster() as cluster:
        cluster.manager_flags = CredentialServer(cluster.base).install()
        yield ReleaseCluster.initialise(cluster, PREVIOUS, PREVIOUS)


def list_findings(site, code):
    findings = site.admin.json("status")["findings"]
    return [finding["why"] for finding in findings if finding["code"] == code]


def start_upgraded(site):
    """Start the stopped manager with today's release, and make it write every record again."""
    site.start(site.cluster.managers[0], NEW)
    site.admin.ok("key", "rotate")


def test_password_in_its_overlap_is_revoked_after_an_upgrade(site):
    agent, party = site.add_agent(PREVIOUS), CredentialServer(site.cluster.base)
    site.admin.ok(*CREATE_HOOKED, "--overlap", "5s", stdin=b"initial")
    site.admin.ok("service", "create", "web", "--secret", "db")
    site.admin.ok("secret", "rotate", "db", "--generate")
    site.cluster.managers[0].stop()
    assert b"initial" in party.accepted()
    start_upgraded(site)
    wait_until(lambda: party.accepted() == {agent.read("web", "db")}, "the old one is revoked")


def test_program_that_was_reported_before_an_upgrade_keeps_its_password(site):
    agent, party = site.add_agent(PREVIOUS), CredentialServer(site.cluster.base)
    site.admin.ok(*CREATE_HOOKED, stdin=b"initial")
    site.admin.ok("service", "create", "web", "--secret", "db")
    argv = [
        agent.argv[0], "exec", "--service", "web", "--run-dir", str(agent.run_dir),
        "--secrets-as-env", "--", "/bin/sleep", "600",
    ]  # fmt: skip
    with subprocess.Popen(argv, env=agent.env) as program:
        try:
            wait_until(lambda: list_findings(site, "lockout_expected"), "it is reported")
            site.cluster.managers[0].stop()
            start_upgraded(site)
            site.admin.ok("secret", "rotate", "db", "--generate")
            (owed,) = site.admin.json("secret", "rotation", "db")["revocations"]
            assert owed["state"] == "held"
            assert b"initial" in party.accepted()
        finally:
            program.terminate()
    wait_until(lambda: b"initial" not in party.accepted(), "the old one is revoked")


def test_recorded_expiry_time_of_service_certificates_survives_an_upgrade(site):
    """After the certificate lifetime is reduced, certificates issued earlier stay valid.

    The manager records when the last of them expires.
    """
    reduce = ("ca", "update", "--service-ttl", "10m")
    end = site.admin.json(*reduce)["longer_certificates_end_at"]
    assert end
    site.cluster.managers[0].stop()
    start_upgraded(site)
    assert site.admin.json(*reduce)["longer_certificates_end_at"] == end


def test_invalid_certificate_is_reported_after_an_upgrade(site):
    cluster, clock = site.cluster, site.cluster.base / "clock"
    cluster.env = {**cluster.env, **build_faketime_environment(clock)}
    node = site.add_agent(PREVIOUS)
    site.admin.ok("service", "create", "red", "--certificate")
    clock.write_text("+2h")
    wait_until(lambda: list_findings(site, "certificate_invalid"), "it has expired on n1")

    cluster.managers[0].stop()
    node.stop()  # so that the report can come only from the store
    start_upgraded(site)
    assert list_findings(site, "certificate_invalid")

    clock.write_text("+0")
    node.start()
    wait_until(lambda: not list_findings(site, "certificate_invalid"), "the report is withdrawn")
    wait_until(lambda: site.admin.run("status", "--check").code == 0, "the cluster is healthy")
