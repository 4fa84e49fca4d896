"""The manual's mutual TLS recipes keep working through renewals, CA rotations and a failover.

The servers run on one node and the steady clients on another, so that the two sides get new
certificates and authorities at different moments.
"""

import json
import os
import re
import signal
import sys
import tempfile
from contextlib import closing
from datetime import UTC, datetime
from pathlib import Path

import pytest
from cryptography import x509

from tests.harness.clusters.running import wait_until
from tests.harness.documentation.how_to_pages import read_page_commands
from tests.harness.host.machines import MachineNetwork
from tests.processes.e2e.how_to_site import ensure_manager, ensure_node, run_documented_command
from tests.systems.applications import certificate_recipes as recipes

pytestmark = pytest.mark.needs_root

LIFETIME = "60s"
"""The lifetime of service certificates. A renewal may begin when only a fifth is left, which must
be enough for a failover."""
FILES = "/run/strongroom-agent/secrets"
EXPECTED = {"red": "admitted", "blue": "refused"}


class Story:
    """A cluster of three managers and two nodes that runs the manual's mutual TLS examples. One
    node runs servers such as nginx, and the other runs clients that keep sending them requests.
    """

    def __init__(self, site):
        self.managers = [site.add(f"m{number}", f"10.0.0.{number}") for number in (1, 2, 3)]
        self.admin = site["m1"]
        run_documented_command(self.admin, "strongroom manager run --name m1 --advertise 10.0.0.1")
        self.admin.ok(
            f"strongroom init --engine etcd --unlock-key-file unlock.key --service-ttl {LIFETIME}"
        )
        for name in ("m2", "m3"):
            ensure_manager(site, name)
        for name in ("n1", "n2"):
            ensure_node(site, name)
        self.server_node, self.client_node = site["n1"], site["n2"]

        recipes.save_files(self.server_node, "127.0.0.1 localhost")
        self.servers = recipes.type_recipes(self.server_node)
        recipes.save_files(self.client_node, f"{self.server_node.address} red db other")
        recipes.install_java_application(self.client_node)
        self.clients = [
            recipes.Client(self.client_node, recipe, service)
            for recipe in recipes.RESPONSES
            for service in EXPECTED
        ]

    def find_unexpected_results(self, step):
        """Wait until each TLS client has sent two more requests, and return the unexpected outcomes
        since the last call, by client name.

        An outcome is unexpected if it is an error, if an authorised client was refused, or if an
        unauthorised client was accepted. `step` labels the printed progress.
        """
        enough = {client: len(client.read_results()) + 2 for client in self.clients}
        wait_until(
            lambda: all(len(client.read_results()) >= count for client, count in enough.items()),
            "each client has sent two more requests",
        )
        unexpected = {}
        for client in self.clients:
            results = client.take_results()
            sys.stdout.write(f"{step}: {client.name}: {dict(results)}\n")
            if others := results.keys() - {EXPECTED[client.service]}:
                unexpected[client.name] = others
        return unexpected

    def wait_for_expiry(self):
        """Wait until every current certificate has expired, so that only renewed ones work."""
        last_expiry = max(
            x509.load_pem_x509_certificate(
                node.ok(f"cat {FILES}/{service}/tls.crt").encode()
            ).not_valid_after_utc
            for node in (self.server_node, self.client_node)
            for service in ("red", "blue", "db")
        )
        wait_until(lambda: datetime.now(UTC) > last_expiry, "the certificates have expired")

    def rotate(self, role):
        before = self._list_authorities(role)
        self.admin.ok(f"strongroom ca rotate {role} --yes")
        assert before
        assert before.isdisjoint(self._list_authorities(role))

    def _list_authorities(self, role):
        rows = json.loads(self.admin.ok("strongroom ca ls --format json"))
        return {row["id"] for row in rows if row["role"] == role}

    def kill_manager(self):
        """Kill the manager that currently serves the node on which the TLS servers run."""
        peers = self.server_node.ok("ss -Htn state established")
        machine = next(machine for machine in self.managers if f"{machine.address}:7443" in peers)
        (manager,) = machine.started.values()
        manager.kill()

    def list_client_names(self, service):
        return {client.name for client in self.clients if client.service == service}


@pytest.fixture
def story():
    recipes.require_programs()
    with (
        tempfile.TemporaryDirectory(prefix="sr-") as home,
        closing(MachineNetwork(Path(home))) as site,
    ):
        site.home.chmod(0o711)
        try:
            yield Story(site)
        finally:
            for machine in site.machines.values():
                for command, process in machine.started.items():
                    process.kill()
                    sys.stderr.write(f"--- {machine.name}: {command}\n{process.text()[-4000:]}\n")


def test_mutual_tls_accepts_only_the_allowed_service_during_ca_rotations(story):
    assert story.find_unexpected_results("start") == {}
    check_host_names_are_verified(story)
    check_serial_leads_to_node(story)

    story.wait_for_expiry()
    assert story.find_unexpected_results("renewals") == {}
    for role in ("workload", "control", "root"):
        story.rotate(role)
        assert story.find_unexpected_results(f"ca rotate {role}") == {}
    story.kill_manager()
    story.wait_for_expiry()
    assert story.find_unexpected_results("a killed manager") == {}

    check_blue_is_admitted_without_name_checks(story)
    check_red_fails_without_reloads(story)


def check_host_names_are_verified(story):
    """Check that clients refuse a server under a host name that its certificate lacks."""
    node = story.client_node
    for recipe in ("nginx", "haproxy", "log-in-to-postgresql"):
        request = recipes.get_request(recipe)
        done = node.run(request.replace("//red:", "//other:").replace("@db:", "@other:"))
        assert done.returncode != 0
        assert b"match" in done.stderr, done
    node.ok("sed -i s,//db:,//other:, /srv/jdbc-url")
    java = node.start(f"{recipes.get_request('jdbc')} again")
    wait_until(lambda: "could not be verified" in java.text(), "JDBC refuses the name")
    java.stop()


def check_serial_leads_to_node(story):
    story.client_node.ok(f"cp {FILES}/red/tls.crt .")
    *_, found = map(story.admin.ok, read_page_commands("certificates#find-a-certificates-node"))
    (node_id,) = re.findall(r"node/(\w+)", found)
    node = json.loads(story.admin.ok(f"strongroom node inspect {node_id} --format json"))
    assert node["name"] == story.client_node.name


def check_blue_is_admitted_without_name_checks(story):
    """Turn off the servers' checks of client names, and assert that the unauthorised service `blue`
    is then accepted. This proves that the test would notice a server that accepts any valid
    certificate.
    """
    node = story.server_node
    node.ok("sed -i /_s_dn/d /srv/nginx.conf /srv/haproxy.cfg")
    node.ok("sed -i 's/cert$/trust clientcert=verify-ca/' /srv/db/pg_hba.conf")
    for server in story.servers:
        os.kill(server.pid, signal.SIGHUP)
    wait_until(
        lambda: all(client.read_results()[-1] == "admitted" for client in story.clients),
        "the servers have reloaded",
    )
    assert story.find_unexpected_results("no name checks").keys() == story.list_client_names("blue")


def check_red_fails_without_reloads(story):
    """Stop the servers from reloading their certificates, rotate the CA, and assert that requests
    of the authorised service `red` then fail. This proves that the test would notice a missing
    reload.
    """
    for service in ("red", "db"):
        story.admin.ok(f"strongroom service update {service} --on-change-rm")
    story.admin.ok("strongroom ca rotate workload --detach")
    wait_until(
        lambda: all(client.read_results()[-1] != "admitted" for client in story.clients),
        "the servers' files are outdated",
    )
    assert story.find_unexpected_results("no reloads").keys() >= story.list_client_names("red")
