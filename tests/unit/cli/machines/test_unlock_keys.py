"""`strongroom key unlock` saves a new key locally, and never sends a key to the cluster."""

from pathlib import Path

import pytest

from strongroom.cluster.backup.keys import UnlockKey
from strongroom.cluster.client.context_files import ContextFiles
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from tests.harness.components.authority import ClusterAuthority
from tests.unit.cli.canned import Canned
from tests.unit.cli.fixtures import Run, build_client_context

EVERYWHERE = (200, {"unlock_keys": [], "waiting": [], "self_unlocking": []})


@pytest.fixture(autouse=True)
def current_context(files: ContextFiles, authority: ClusterAuthority, manager: Canned) -> None:
    files.save(build_client_context(authority, (manager.endpoint,)))
    files.use("lab")


def test_adding_an_unlock_key_saves_it_locally_and_does_not_send_it(
    run: Run, manager: Canned, tmp_path: Path
) -> None:
    manager.on("PUT /v1/unlock-keys/bob", (201, {"name": "bob", "id": "abc"}))
    manager.on("GET /v1/unlock-keys", EVERYWHERE)
    path = tmp_path / "bob.key"
    assert run("key", "unlock", "add", "bob").code == 1
    assert manager.requests == []
    done = run("key", "unlock", "add", "bob", "--output", str(path))
    assert done.code == 0
    assert done.out == "unlock key abc of bob is valid\n"
    assert f"shred -u {path}`" in done.err
    key = UnlockKey.parse(SecretBytes(path.read_bytes().strip()))
    assert manager.requests[1].json == key.for_cluster().to_json()
    assert path.stat().st_mode & 0o777 == 0o600
    assert run("key", "unlock", "add", "bob", "--output", str(path)).code == 1
    assert path.read_bytes().strip() == key.text().reveal()


def test_verifying_an_unlock_key_reports_its_validity_without_sending_it(
    run: Run, manager: Canned, tmp_path: Path
) -> None:
    key = tmp_path / "key"
    key.write_bytes(UnlockKey(SecretBytes(bytes(32))).text().reveal())
    valid = {"id": "abc", "name": "bob", "valid": True, "opens": ["m1"]}
    manager.on("POST /v1/unlock-keys/verify", (200, valid), (200, {**valid, "valid": False}))
    command = ("key", "unlock", "verify", "--unlock-key-file", str(key))
    assert run(*command).out == "this is the valid unlock key of bob\n"
    assert key.read_text().strip() not in manager.requests[-1].body.decode()
    refused = run(*command)
    assert refused.code == 1
    assert "it was removed, and still opens m1" in refused.err
