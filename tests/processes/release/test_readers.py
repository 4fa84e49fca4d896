"""Programs that read secrets get the same values from the previous release's agent and today's."""

import json
import shutil
import subprocess

import pytest

from tests.harness.clusters.running import empty_cluster, wait_until
from tests.harness.components.node import PYTHON
from tests.harness.release.releases import NEW, PREVIOUS, ReleaseCluster
from tests.harness.training.lab_place import REPOSITORY

pytestmark = pytest.mark.needs_root

SOCKET = "/run/strongroom/workload.sock"
VALUES = {"db": "value-of-db", "api": "value-of-api"}
EVERYWHERE = {"global": True}

PRELUDE = f"""
import http.client, json, os, socket, sys
SOCKET, NAMES = {SOCKET!r}, {list(VALUES)!r}
def connect():
    opened = socket.socket(socket.AF_UNIX)
    opened.settimeout(20)
    opened.connect(SOCKET)
    return opened
def read_to_end(request):
    with connect() as opened:
        opened.sendall(request.encode())
        return opened.makefile(newline="").read()
def report(name):
    os.write(1, (name + " " + read(name) + "\\n").encode())
"""
FILES = """
def read(name):
    return open("/run/secrets/" + name).read()
"""
OWN_PROTOCOL = r"""
def read(name):
    return read_to_end(json.dumps({"v": 1, "op": "get", "name": name}) + "\n").partition("\n")[2]
"""
TO_THE_END = r"""
def read(name):
    headers = {"Host": "localhost", "Accept-Encoding": "identity"}
    lines = [f"GET /v1/secret/{name} HTTP/1.1", *map(": ".join, headers.items()), "", ""]
    return json.loads(read_to_end("\r\n".join(lines)).partition("\r\n\r\n")[2])["data"]["value"]
"""
HTTP_CLIENT = """
client = http.client.HTTPConnection("localhost")
client.connect = lambda: setattr(client, "sock", connect())
def read(name):
    client.request("GET", "/v1/secret/data/" + name)
    return json.load(client.getresponse())["data"]["data"]["value"]
"""
HVAC = """
import hvac, requests_unixsocket
session = requests_unixsocket.Session()
client = hvac.Client(url="http+unix://" + SOCKET.replace("/", "%2F"), session=session)
def read(name):
    found = client.secrets.kv.v2.read_secret_version(name, raise_on_deleted_version=True)
    return found["data"]["data"]["value"]
"""
NO_RECONNECTING = """
client.connect()
client.auto_open = False
"""
ROUNDS = 20
IN_ONE_PROCESS = f"""
for name in NAMES * {ROUNDS}:
    report(name)
"""
IN_FORKED_WORKERS = f"""
for name in NAMES:
    read(name)
for worker in range(4):
    if os.fork() == 0:
        for name in NAMES * {ROUNDS // 4}:
            report(name)
        sys.exit()
for worker in range(4):
    os.wait()
"""
EXPECTED = sorted([f"{name} {value}" for name, value in VALUES.items()] * ROUNDS)


class Nodes:
    """A cluster with the current manager, and an agent of each release."""

    def __init__(self, site):
        self.site = site
        self.agents = {
            release: site.add_agent(release, name, "--keep-alive", "kept")
            for release, name in ((PREVIOUS, "n1"), (NEW, "n2"))
        }
        for name, value in VALUES.items():
            site.cluster.create_secret(name, value.encode())
        site.cluster.create_service("web", 23_301, *VALUES, **EVERYWHERE)
        site.cluster.create_service("kept", 23_302, *VALUES, **EVERYWHERE)

    def run(self, release, *command, service="web"):
        """Run `command` as `service` on a node whose agent runs `release`.

        Return the lines that the command printed.
        """
        agent = self.agents[release]
        path = agent.run_dir / "workload" / service / "workload.sock"
        wait_until(path.exists, "the service has its socket")
        as_service = [agent.argv[0], "exec", "--service", service, "--run-dir", agent.run_dir]
        done = subprocess.run(
            [*as_service, "--", *command],
            capture_output=True, text=True, env=agent.env, timeout=120, check=False,
        )  # fmt: skip
        assert done.returncode == 0, (release.name, done.stderr)
        return done.stdout.splitlines()

    def check(self, program, service="web"):
        """Assert that the Python source `program` can read every test secret from an agent.

        The program runs twice: with the agent of the previous release, and with the current agent.
        """
        command = (PYTHON, "-I", "-c", PRELUDE + program)
        for agent in (PREVIOUS, NEW):
            assert sorted(self.run(agent, *command, service=service)) == EXPECTED, agent.name


@pytest.fixture(scope="module")
def nodes():
    with empty_cluster() as cluster:
        yield Nodes(ReleaseCluster.initialise(cluster, NEW, NEW))


@pytest.fixture(scope="module")
def hvac(nodes):
    """Python source code for a function `read(name)` that reads a secret with hvac, a Vault client.

    The code imports hvac from a copy that a service's uid is allowed to read.
    """
    packages = next(REPOSITORY.glob("build/peers-venv/lib/python*/site-packages"), None)
    if packages is None:
        pytest.fail("hvac is not set up; run `tools/setup_peers.sh clients`")
    copy = nodes.site.cluster.base / "packages"
    shutil.copytree(packages, copy, ignore=shutil.ignore_patterns("openbao*", "docker*"))
    return f"sys.path.insert(0, {str(copy)!r})\n{HVAC}"


@pytest.mark.parametrize("reader", [FILES, OWN_PROTOCOL], ids=["files", "socket"])
def test_forked_workers_read_secrets_from_files_and_raw_socket(nodes, reader):
    nodes.check(reader + IN_FORKED_WORKERS)


def test_forked_workers_can_read_secrets_through_a_shared_http_client(nodes):
    nodes.check(HTTP_CLIENT + IN_FORKED_WORKERS)


def test_http_client_that_reads_until_eof_gets_its_secrets_from_the_agent(nodes):
    nodes.check(TO_THE_END + IN_ONE_PROCESS)


def test_hvac_vault_client_reads_secrets_in_one_process_and_in_forked_workers(nodes, hvac):
    nodes.check(hvac + IN_ONE_PROCESS)
    nodes.check(hvac + IN_FORKED_WORKERS)


def test_curl_reads_two_secrets_in_one_command(nodes):
    urls = [f"http://localhost/v1/secret/data/{name}" for name in VALUES]
    for agent in (PREVIOUS, NEW):
        bodies = nodes.run(agent, "curl", "-qfsS", "--unix-socket", SOCKET, "-w", r"\n", *urls)
        assert [json.loads(body)["data"]["data"]["value"] for body in bodies] == [*VALUES.values()]


def test_http_client_can_read_all_secrets_over_one_connection_if_keep_alive_is_enabled(nodes):
    nodes.check(HTTP_CLIENT + NO_RECONNECTING + IN_ONE_PROCESS, service="kept")
