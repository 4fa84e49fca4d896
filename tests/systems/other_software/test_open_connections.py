"""With `--keep-alive`, real HTTP clients reuse one connection to the agent and still see every
change to their secrets.
"""

import contextlib
import json
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from bench.peers.local_reads import Server, measure_reads
from tests.harness.clusters.running import running_cluster, wait_until
from tests.harness.components.node import PYTHON

pytestmark = pytest.mark.needs_root

PACKAGES = Path(__file__).parents[3] / "build/peers-venv/lib"
UID = 24_311
AS_SERVICE = ["setpriv", f"--reuid={UID}", f"--regid={UID}", "--clear-groups"]
HVAC = """
import os, sys, warnings
from concurrent.futures import ThreadPoolExecutor
sys.path.insert(0, sys.argv[1])
warnings.simplefilter("ignore")
import hvac, requests_unixsocket
url = "http+unix://" + sys.argv[2].replace("/", "%2F")
connections = []
sys.addaudithook(lambda event, _: event == "socket.connect" and connections.append(1))
def new_client():
    return hvac.Client(url=url, token="any", session=requests_unixsocket.Session())
def read(client, name):
    try:
        return client.secrets.kv.v2.read_secret_version(name)["data"]["data"]["value"]
    except Exception as error:
        return type(error).__name__
def read_often(_):
    own = new_client()
    return [read(own, "credential") for _ in range(5)]
client = new_client()
os.setgid(int(sys.argv[3])); os.setuid(int(sys.argv[3]))
for line in sys.stdin:
    if line == "together\\n":
        print(*{v for found in ThreadPoolExecutor(100).map(read_often, range(100)) for v in found})
    else:
        print(read(client, line.strip()), len(connections))
"""


@pytest.fixture
def cluster():
    with running_cluster() as running:
        running.add_agent(flags=("--keep-alive", "red"))
        running.create_secret("credential", b"one")
        running.create_secret("db", b"first")
        running.create_service("red", UID, "credential", "db")
        wait_until(get_socket_path(running).exists, "the service has its socket")
        yield running


def get_socket_path(cluster):
    return cluster.agents[0].run_dir / "workload/red/workload.sock"


@contextlib.contextmanager
def start_hvac(cluster):
    """Yield a function that reads a secret with the Vault client hvac, and returns the value and
    the number of connections opened so far.
    """
    if not PACKAGES.exists():
        pytest.skip("no clients: run tools/setup_peers.sh")
    (packages,) = PACKAGES.glob("python*/site-packages")
    command = [PYTHON, "-Iu", "-c", HVAC, str(packages), str(get_socket_path(cluster)), str(UID)]
    pipe = subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True, bufsize=1) as program:

        def read(name):
            program.stdin.write(f"{name}\n")
            return program.stdout.readline().strip()

        yield read


@pytest.mark.threat("T-173")
def test_hvac_client_with_keep_alive_sees_secret_changes_and_survives_an_agent_restart(cluster):
    with start_hvac(cluster) as read:
        assert read("db") == "first 1"
        cluster.rotate("db", b"second")
        assert read("db") == "second 1"
        spec = {"name": "red", "uid": UID, "gid": UID, "references": [{"source": "credential"}]}
        changed = cluster.ok("PUT", "/v1/services/red", {"spec": spec, "expected_spec_number": 1})
        cluster.wait_rollout(changed["rollout"])
        assert read("db") == "InvalidPath 1"
        assert read("together") == "one"
        assert read("credential").split()[0] == "one"
        cluster.agents[0].stop()
        cluster.agents[0].start()
        wait_until(get_socket_path(cluster).exists, "the service has its socket again")
        assert read("credential").split()[0] == "one"
        cluster.ok("DELETE", "/v1/services/red")
        wait_until(lambda: cluster.agents[0].read("red", "credential") is None, "it is removed")
        assert read("credential").split()[0] == "ConnectionError"


@pytest.mark.threat("T-174")
def test_curl_request_and_rotation_succeed_while_300_clients_read_secrets(cluster):
    path, url = get_socket_path(cluster), "http://localhost/v1/secret/data/db"
    server = Server("", "", cluster.agents[0].pid, path, UID, "any", "one")
    command = [*AS_SERVICE, "curl", "-qsS", "--unix-socket", str(path), "-w", " %{num_connects}\n"]

    def curl():
        printed = subprocess.check_output([*command, url, url], text=True).splitlines()
        parts = [line.rpartition(" ") for line in printed]
        return [(json.loads(body)["data"]["data"]["value"], int(new)) for body, _, new in parts]

    assert curl() == [("first", 1), ("first", 0)]
    with ThreadPoolExecutor() as pool:
        load = pool.submit(measure_reads, server, 300, 4.0, keep_alive=True)
        descriptors = Path(f"/proc/{server.pid}/fd")
        wait_until(lambda: len(list(descriptors.iterdir())) > 128, "the callers have connected")
        cluster.rotate("db", b"second")
        assert [value for value, _ in curl()] == ["second"] * 2
        assert load.result().outcome.failures == {}
        assert load.result().outcome.reads > 300
