"""Programs that read secrets get the same values from a release's agent and from today's.

Each program is written as that release's manual says, and first runs under that release's agent.
0.1.0 has only files and the socket's own protocol; the socket speaks HTTP since 0.2.0.
"""

import json
import shutil
import subprocess

import pytest

from tests.harness.clusters.running import empty_cluster, wait_until
from tests.harness.components.node import PYTHON
from tests.harness.release.releases import NEW, RELEASED, V1, V3, ReleaseCluster
from tests.harness.training.lab_place import REPOSITORY

pytestmark = pytest.mark.needs_root

SOCKET = "/run/strongroom/workload.sock"
VALUES = {"db": "value-of-db", "api": "value-of-api"}
EVERYWHERE = {"global": True}
WITH_HTTP = [release for release in RELEASED if release is not V1]

PRELUDE = f"""
import http.client, json, os, socket, sys
SOCKET, NAMES, HEADERS = {SOCKET!r}, {list(VALUES)!r}, json.loads(sys.argv[1])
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
    headers = {"Host": "localhost", "Accept-Encoding": "identity", **HEADERS}
    lines = [f"GET /v1/secret/{name} HTTP/1.1", *map(": ".join, headers.items()), "", ""]
    return json.loads(read_to_end("\r\n".join(lines)).partition("\r\n\r\n")[2])["data"]["value"]
"""
HTTP_CLIENT = """
client = http.client.HTTPConnection("localhost")
client.connect = lambda: setattr(client, "sock", connect())
def read(name):
    client.request("GET", "/v1/secret/data/" + name, headers=HEADERS)
    return json.load(client.getresponse())["data"]["data"]["value"]
"""
HVAC = """
import hvac, requests_unixsocket
session = requests_unixsocket.Session()
session.headers.update(HEADERS)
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
    """A cluster with the current manager, and one agent for each release that a test uses."""

    def __init__(self, site):
        self.site = site
        self.agents = {NEW: site.cluster.add_agent(flags=("--keep-alive", "kept"))}
        for name, value in VALUES.items():
            site.cluster.create_secret(name, value.encode())
        site.cluster.create_service("web", 23_301, *VALUES, **EVERYWHERE)
        site.cluster.create_service("kept", 23_302, *VALUES, **EVERYWHERE)

    def run(self, release, *command, service="web"):
        """Run `command` as `service` on a node whose agent runs `release`.

        Return the lines that the command printed.
        """
        if release not in self.agents:
            self.agents[release] = self.site.add_agent(release, f"n{len(self.agents) + 1}")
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

    def check(self, release, program, headers=(), service="web"):
        """Assert that the Python source `program` can read every test secret from an agent.

        The program runs twice: with the agent of `release`, and with the current agent.
        """
        command = (PYTHON, "-I", "-c", PRELUDE + program, json.dumps(dict(headers)))
        for agent in (release, NEW):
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


def get_closing_headers(release):
    """Return the HTTP headers needed to make the agent of `release` close after each response.

    Clients that fork or read until EOF depend on the connection being closed.
    """
    return {"Connection": "close"} if release is V3 else {}


@pytest.mark.parametrize("release", RELEASED, ids=str)
@pytest.mark.parametrize("reader", [FILES, OWN_PROTOCOL], ids=["files", "socket"])
def test_forked_workers_read_secrets_from_files_and_raw_socket(nodes, release, reader):
    nodes.check(release, reader + IN_FORKED_WORKERS)


@pytest.mark.parametrize("release", WITH_HTTP, ids=str)
def test_forked_workers_can_read_secrets_through_a_shared_http_client(nodes, release):
    nodes.check(release, HTTP_CLIENT + IN_FORKED_WORKERS, get_closing_headers(release))


@pytest.mark.parametrize("release", WITH_HTTP, ids=str)
def test_http_client_that_reads_until_eof_gets_its_secrets_from_the_agent(nodes, release):
    nodes.check(release, TO_THE_END + IN_ONE_PROCESS, get_closing_headers(release))


@pytest.mark.parametrize("release", WITH_HTTP, ids=str)
def test_hvac_vault_client_reads_secrets_in_one_process_and_in_forked_workers(nodes, hvac, release):
    nodes.check(release, hvac + IN_ONE_PROCESS)
    nodes.check(release, hvac + IN_FORKED_WORKERS, get_closing_headers(release))


@pytest.mark.parametrize("release", WITH_HTTP, ids=str)
def test_curl_reads_two_secrets_in_one_command(nodes, release):
    urls = [f"http://localhost/v1/secret/data/{name}" for name in VALUES]
    for agent in (release, NEW):
        bodies = nodes.run(agent, "curl", "-qfsS", "--unix-socket", SOCKET, "-w", r"\n", *urls)
        assert [json.loads(body)["data"]["data"]["value"] for body in bodies] == [*VALUES.values()]


@pytest.mark.parametrize("release", [V3], ids=str)
def test_http_client_can_read_all_secrets_over_one_connection_if_keep_alive_is_enabled(
    nodes, release
):
    nodes.check(release, HTTP_CLIENT + NO_RECONNECTING + IN_ONE_PROCESS, service="kept")
