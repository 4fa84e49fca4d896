"""Runs the mutual TLS examples of docs/how-to/certificates.md, and keeps sending their requests.

Every file, command and expected output comes from that page. The test machines have their own
network, /srv and /etc/hosts, so the examples run unchanged.
"""

import re
import shlex
import shutil
from collections import Counter
from pathlib import Path

import pytest

from tests.harness.clusters.running import wait_until
from tests.harness.documentation.how_to_pages import PAGES, read_page_commands
from tests.harness.documentation.pages import read_section
from tests.harness.servers.postgresql import find_programs

RECIPES = "certificates#let-red-talk-only-to-red"
DRIVER = Path("/usr/share/java/postgresql.jar")
PAUSE_S = {"red": 0.5, "blue": 2}

_HTTP = {"red": "hello red", "blue": "The requested URL returned error: 403"}
_SQL = {"red": "red", "blue": 'certificate authentication failed for user "red"'}
RESPONSES = {"nginx": _HTTP, "haproxy": _HTTP, "log-in-to-postgresql": _SQL, "jdbc": _SQL}
"""For each recipe, the full response to service red and part of the error for service blue. The
error is checked because a broken client would fail too."""


def require_programs():
    find_programs()
    if not (DRIVER.exists() and all(map(shutil.which, ("nginx", "haproxy", "curl", "javac")))):
        pytest.skip("servers or clients are missing; run tools/install_test_packages.sh")


def save_files(machine, hosts):
    """Prepare `machine` for the manual's mutual TLS examples. Replace its /etc/hosts with the text
    `hosts`, and write the examples' configuration files to /srv.
    """
    machine.ok("cat > /run/hosts && mount --bind /run/hosts /etc/hosts", f"{hosts}\n".encode())
    machine.ok("mount -t tmpfs -o mode=755 tmpfs /srv")
    blocks = re.findall(
        r"^```\w+\n(# (/srv/\S+)\n.*?)^```", read_section(PAGES, RECIPES), re.DOTALL | re.MULTILINE
    )
    for content, path in blocks:
        machine.ok(f"cat > {path}", content.encode())


def install_java_application(machine):
    (url,) = re.findall(r"^jdbc:.*$", read_section(PAGES, RECIPES), re.MULTILINE)
    machine.ok("cat > /srv/jdbc-url", url.encode())
    machine.ok("cat > manifest", f"Main-Class: Login\nClass-Path: {DRIVER}\n".encode())
    machine.ok("cat > Login.java", Path(__file__).with_name("Login.java").read_bytes())
    machine.ok("javac Login.java && jar cfm /srv/app.jar manifest Login.class")


def type_recipes(machine):
    """Run the commands of the manual's mutual TLS examples on `machine`, and check that they print
    what the manual shows. Return the server processes that they start.
    """
    text = re.sub(r"\\\n\s*", "", read_section(PAGES, RECIPES))
    servers = []
    for command in read_page_commands(RECIPES):
        if command == get_request("jdbc"):
            continue  # it does not end; `Client` types it
        if command.startswith("strongroom-agent exec") and "--job" not in command:
            servers.append(_start_server(machine, command))
        elif shown := re.search(rf"{re.escape(command)}\n([^#`].*\n)", text):
            done = machine.run(command)
            assert (done.stdout + done.stderr).decode() == shown[1], command
        else:
            machine.ok(command)
    return servers


def _start_server(machine, command):
    listeners = machine.ok("ss -Hltn")
    server = machine.start(command)

    def is_ready():
        assert server.running, server.text()
        if "postgres" in command:
            return "ready to accept connections" in server.text()
        return machine.ok("ss -Hltn") != listeners

    wait_until(is_ready, command)
    return server


def get_request(recipe):
    """Return the client command from the manual's mutual TLS example named `recipe`, such as
    "nginx". The command uses the certificate of the service `red`.
    """
    commands = read_page_commands("certificates#" + recipe)
    (request,) = [command for command in commands if "--service red --job" in command]
    return request


class Client:
    """A background process that keeps sending requests to a server from the manual's mutual TLS
    examples. Each request opens a new connection, and presents the certificate of the given
    service.
    """

    def __init__(self, machine, recipe, service):
        self.name, self.service = f"{recipe} as {service}", service
        self._responses = RESPONSES[recipe]
        self._judged = 0
        command = get_request(recipe).replace("--service red", f"--service {service}")
        if recipe != "jdbc":
            # One `exec` for all requests, because its start costs more than a request.
            under_exec, _, request = command.partition(" -- ")
            loop = f"set -f; while sleep {PAUSE_S[service]}; do echo $({request} 2>&1); done"
            command = f"{under_exec} -- sh -c {shlex.quote(loop)}"
        self._process = machine.start(command)

    def read_results(self):
        """Return the outcome of each request that this client has sent: "admitted" if the server
        accepted it, "refused" if the server denied access, or else the error text.
        """
        assert self._process.running, self._process.text()
        *lines, _unfinished = self._process.text().split("\n")
        return [self._classify(line) for line in lines]

    def take_results(self):
        """Return how many of this client's requests had each outcome ("admitted", "refused" or an
        error text) since this method was last called.
        """
        results = self.read_results()[self._judged :]
        self._judged += len(results)
        return Counter(results)

    def _classify(self, line):
        if line == self._responses["red"]:
            return "admitted"
        return "refused" if self._responses["blue"] in line else line
