"""The current manager starts on each release's data directory, saved in tests/vectors."""

import base64

import pytest

from strongroom.cluster.host.system import Entropy
from strongroom.cluster.pki.csr import key_to_pem, make_csr, new_key
from strongroom.cluster.seal.unlock import UnlockKey
from strongroom.cluster.store.records.secrets import VersionState
from tests.harness.clusters.running import (
    ManagerProcess,
    RunningCluster,
    empty_cluster,
    parse_credential,
)
from tests.vectors.data_dirs import VERSIONS, load_known_contents, unpack_data_dir


@pytest.mark.parametrize("version", VERSIONS)
def test_manager_can_read_and_write_the_data_directory_of_an_earlier_release(version: str) -> None:
    known = load_known_contents(version)
    with empty_cluster() as cluster:
        base = cluster.base / "m1"
        base.mkdir()
        unpack_data_dir(version, base / "data")
        manager = cluster.add_manager()
        assert manager.state() == "locked"
        manager.unlock(known["unlock_key"])
        _renew_operator(cluster, manager)
        found = {row["name"]: row for row in cluster.ok("GET", "/v1/secrets")["secrets"]}
        assert set(found) == set(known["values"])
        assert cluster.ok("POST", "/v1/secrets/db/versions", b"third")["version"] == 3
        manager.kill()
        manager.start()
        manager.unlock(known["unlock_key"])
        versions = cluster.ok("GET", "/v1/secrets/db")["versions"]
        states = {row["number"]: row["state"] for row in versions}
        assert states[3] == VersionState.PRIMARY.value
        audit = cluster.ok("GET", "/v1/audit/verification")
        assert audit["whole"], audit


def test_unlock_key_of_release_0_1_0_can_be_replaced() -> None:
    """An unlock key is a key pair, and the cluster needs its public half to manage it. Release
    0.1.0 did not store that half, so the current manager must derive it when it is unlocked.
    """
    version = "data_dir_v0_1_0"
    known = load_known_contents(version)
    with empty_cluster() as cluster:
        base = cluster.base / "m1"
        base.mkdir()
        unpack_data_dir(version, base / "data")
        manager = cluster.add_manager()
        manager.unlock(known["unlock_key"])
        _renew_operator(cluster, manager)
        new = UnlockKey.generate(Entropy())
        found = cluster.ok("GET", "/v1/unlock-keys?wait=30")
        assert [key["name"] for key in found["unlock_keys"]] == ["first"]
        cluster.ok("POST", "/v1/unlock-keys/first/rotate", new.for_cluster().to_json())
        assert cluster.ok("GET", "/v1/unlock-keys?wait=30")["waiting"] == []
        manager.kill()
        manager.start()
        old = manager.admin_steps("/admin/unlock", {"unlock_key": known["unlock_key"]})[-1]
        assert old["error"]["code"] == "permission_denied"
        manager.unlock(new.text().reveal().decode())


def _renew_operator(cluster: RunningCluster, manager: ManagerProcess) -> None:
    """Get a new admin certificate through the manager's admin socket, and make `cluster` use it.

    This is needed because the saved data directories of old releases include no admin's private
    key.
    """
    key = new_key()
    csr = base64.b64encode(make_csr(key)).decode()
    reply = manager.admin("POST", "/admin/operator-renew", {"name": "ada", "csr": csr})
    assert reply.status == 200, reply.body
    cluster.operator = parse_credential(reply.body, key_to_pem(key))
