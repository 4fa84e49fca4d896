"""Only root can use the admin socket, and a locked manager needs its unlock key to serve."""

import shutil
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from strongroom.cluster.host.system import Entropy
from strongroom.cluster.protocol.errors import PermissionDenied
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.seal.unlock import UnlockKey, open_seal_file
from tests.harness.clusters.running import (
    ManagerProcess,
    RunningCluster,
    running_cluster,
    wait_until,
)

CALL = """
import socket, sys
s = socket.socket(socket.AF_UNIX)
s.settimeout(30)
s.connect(sys.argv[1])
s.sendall(b"GET /admin/status HTTP/1.1\\r\\nhost: x\\r\\nconnection: close\\r\\n\\r\\n")
print(s.recv(100).decode())
"""
NOBODY = 65_534


@pytest.fixture(scope="module")
def cluster() -> Iterator[RunningCluster]:
    with running_cluster(agents=1) as cluster:
        cluster.create_secret("held", b"held-value-77ab")
        cluster.create_service("red", 20_003, "held")
        yield cluster


def call_as(uid: int, path: Path) -> subprocess.CompletedProcess[str]:
    """Send a request to the manager's admin socket at `path`, as the Unix user `uid`."""
    identity = ["setpriv", f"--reuid={uid}", f"--regid={uid}", "--clear-groups"]
    command = [*identity, "/usr/bin/python3", "-I", "-c", CALL, str(path)]
    return subprocess.run(command, capture_output=True, text=True, check=False)


@pytest.mark.threat("T-22")
@pytest.mark.needs_root
@pytest.mark.control("T-22", without="cluster/api/listener.py::bind_admin")
def test_only_root_can_connect_to_admin_socket(cluster: RunningCluster) -> None:
    """The permissions of the socket and those of its directory must each keep other users out on
    their own. To show that, the test makes each world-accessible in turn.
    """
    path = cluster.managers[0].admin_socket
    modes = [(entry, entry.stat().st_mode & 0o777) for entry in (path.parent, path)]
    assert [mode for _, mode in modes] == [0o700, 0o600]
    assert all(entry.stat().st_uid == 0 for entry, _ in modes)
    try:
        for opened in ((), (path.parent,), (path,)):
            for entry in opened:
                entry.chmod(0o777)
            assert "PermissionError" in call_as(NOBODY, path).stderr
            for entry, mode in modes:
                entry.chmod(mode)
        for entry, _ in modes:
            entry.chmod(0o777)
        assert "200 OK" in call_as(NOBODY, path).stdout
    finally:
        for entry, mode in modes:
            entry.chmod(mode)
    assert "200 OK" in call_as(0, path).stdout


@pytest.mark.threat("T-22")
@pytest.mark.needs_root
def test_only_root_can_list_data_and_run_directories_of_manager(cluster: RunningCluster) -> None:
    manager = cluster.managers[0]
    for directory in (manager.base / "data", manager.base / "run"):
        assert directory.stat().st_mode & 0o777 == 0o700
        identity = ["setpriv", f"--reuid={NOBODY}", f"--regid={NOBODY}", "--clear-groups"]
        done = subprocess.run([*identity, "ls", directory], capture_output=True, check=False)
        assert done.returncode != 0
    listed = subprocess.run(["ls", manager.base / "data"], capture_output=True, check=True)
    assert listed.stdout


def list_open_ports(manager: ManagerProcess) -> list[int]:
    """Return the manager's ports that accept a connection."""
    found = []
    for port in (manager.api_port, manager.join_port, manager.peer_port):
        try:
            socket.create_connection(("127.0.0.1", port), timeout=5).close()
        except OSError:
            continue
        found.append(port)
    return found


@pytest.mark.threat("T-24")
def test_restarted_manager_serves_nothing_until_it_is_unlocked(cluster: RunningCluster) -> None:
    manager = cluster.managers[0]
    assert list_open_ports(manager) == [manager.api_port, manager.join_port]
    manager.kill()
    manager.start()
    assert manager.state() == "locked"
    assert list_open_ports(manager) == []
    status = manager.admin("GET", "/admin/status").body
    assert "cluster" not in status
    for path, body in (
        ("/admin/operator-renew", {"name": "admin", "csr": "AAAA"}),
        ("/admin/init", _build_init_request(str(manager.admin("POST", "/admin/unlock-key").body))),
    ):
        refused = manager.admin("POST", path, body)
        assert refused.status >= 400, refused.body
    wrong = UnlockKey.generate(Entropy()).text().reveal().decode()
    for key in (wrong, "", cluster.unlock_key[:-1], cluster.unlock_key + "a", "x" * 10_000):
        steps = manager.admin_steps("/admin/unlock", {"unlock_key": key})
        assert "error" in steps[-1]
        assert manager.state() == "locked"
    assert list_open_ports(manager) == []
    # The agent keeps what it has, and the right key brings everything back.
    assert cluster.agents[0].read("red", "held") == b"held-value-77ab"
    manager.unlock(cluster.unlock_key)
    wait_until(lambda: cluster.node("n1")["state"] == "ready", "the agent is back")


def _build_init_request(response: str) -> dict[str, str]:
    key = response.split("'")[3]
    return {
        "unlock_key": key,
        "engine": "sqlite",
        "trust_domain": "other",
        "operator": "eve",
        "csr": "AAAA",
    }


@pytest.mark.threat("T-24")
def test_stolen_data_directory_reveals_no_key_without_unlock_key(
    cluster: RunningCluster, tmp_path: Path
) -> None:
    shutil.copytree(cluster.managers[0].base / "data", tmp_path / "data")
    seal = tmp_path / "data" / "seal"
    with pytest.raises(PermissionDenied):
        open_seal_file(seal, UnlockKey.generate(Entropy()))
    right = UnlockKey.parse(SecretBytes(cluster.unlock_key.encode()))
    contents, _ = open_seal_file(seal, right)
    everything = b"".join(path.read_bytes() for path in tmp_path.rglob("*") if path.is_file())
    assert len(everything) > 10_000
    for secret in (contents.root_key, contents.tls_key, contents.engine_ca_key, right.key):
        assert secret.reveal() not in everything
    assert cluster.unlock_key.encode() not in everything
    # The control: the search finds what is there.
    assert seal.read_bytes()[:64] in everything
