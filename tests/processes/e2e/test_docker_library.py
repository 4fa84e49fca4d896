"""Run unmodified docker-py, which Ansible's modules use, against a real cluster."""

import shlex
import sys
from pathlib import Path

import pytest

from tests.harness.clients.docker_bundle import start_cluster_with_operator

PACKAGES = Path(__file__).parents[3] / "build/peers-venv/lib"
SCRIPT = """
import sys
sys.path.insert(0, sys.argv[1])
import docker
client = docker.from_env()
secret = client.secrets.create(name="login", data=b"pw", labels={"team": "red"})
assert [row.name for row in client.secrets.list(filters={"label": "team=red"})] == ["login"]
seen = client.api.inspect_secret(secret.id)
try:
    client.secrets.create(name="login", data=b"pw")
    raise SystemExit("a duplicate name was accepted")
except docker.errors.APIError as error:
    assert error.status_code == 409
config = client.configs.create(name="site", data=b"text")
assert client.configs.get("site").attrs["Spec"]["Data"] == "dGV4dA=="
node = client.nodes.get("n1")
node.update({**node.attrs["Spec"], "Labels": {"zone": "a"}})
try:
    node.update({**node.attrs["Spec"], "Labels": {}})
    raise SystemExit("a stale update was accepted")
except docker.errors.APIError as error:
    assert error.status_code == 409, error
node.reload()
assert node.attrs["Spec"]["Labels"] == {"zone": "a"}
service = client.services.get("web")
service.update(secrets=[docker.types.SecretReference(secret.id, "login")], fetch_current_spec=True)
service.reload()
service.scale(0)
service.reload()
spec = service.attrs["Spec"]
assert spec["Mode"] == {"Replicated": {"Replicas": 0}}
assert spec["TaskTemplate"]["ContainerSpec"]["Secrets"][0]["SecretID"] == secret.id
service.remove()
secret = client.secrets.create(name="unused", data=b"pw")
secret.remove()
try:
    client.api.inspect_secret(secret.id)
except docker.errors.NotFound:
    print("done")
"""


def test_docker_py_manages_the_cluster_with_exported_operator_credentials():
    if not PACKAGES.exists():
        pytest.skip("no clients: run tools/setup_peers.sh")
    (packages,) = PACKAGES.glob("python*/site-packages")
    with start_cluster_with_operator() as (cluster, ada):
        cluster.create_service("web", 24_401)
        ada.ok("context", "export", "--docker", "bundle")
        lines = (ada.home / "bundle/env.sh").read_text().splitlines()
        ada.env.update(shlex.split(line.removeprefix("export "))[0].split("=", 1) for line in lines)
        done = ada.run_program(sys.executable, "-c", SCRIPT, str(packages))
        assert done.stdout == "done\n", done
