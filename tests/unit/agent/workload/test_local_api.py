"""Tests how `LocalApi` looks up a service and its files for the workload socket."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from strongroom.agent.config import AgentConfig
from strongroom.agent.mounts.table import MountTable
from strongroom.agent.workload.local_api import LocalApi
from strongroom.cluster.host.system import Entropy
from strongroom.cluster.pki.node_envelope import EnvelopeSuite, NodeKeys, Recipient, staged
from strongroom.cluster.protocol.errors import PermissionDenied
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.protocol.wire import FileSpec, ServiceAssignment, VersionKey
from tests.harness.host.mounts import unmount_afterwards

pytestmark = pytest.mark.needs_root

KEYS = NodeKeys.generate("node1", (EnvelopeSuite.X25519,))
FILES = (
    FileSpec("a-config", "c1", "app", 1, None, None, 0o440, wipe_on_lease_loss=False, config=True),
    FileSpec("plain", "c2", "motd", 1, None, None, 0o440, wipe_on_lease_loss=False, config=True),
    FileSpec("z-secret", "s1", "app", 1, None, None, 0o440, wipe_on_lease_loss=False),
)


@pytest.fixture
def api(tmp_path: Path) -> Iterator[LocalApi]:
    """Yield the agent's `LocalApi`, through which services read their secrets. Its only service,
    `red`, has a secret and a config that share one name.
    """
    with unmount_afterwards(tmp_path / "run"):
        config = AgentConfig(data_dir=tmp_path / "data", run_dir=tmp_path / "run")
        table = MountTable(config)
        recipient = Recipient.choose(KEYS.public_keys(), "node1", "s")
        values = [(VersionKey(f.secret_id, 1), SecretBytes(f.target.encode())) for f in FILES]
        sealed = staged(recipient.seal(values, Entropy()), EnvelopeSuite.X25519, "s")
        (result,) = table.apply(
            [ServiceAssignment("id-red", "red", 61_001, 61_001, 1, FILES)], sealed, KEYS
        ).results
        assert result.error == ""
        yield LocalApi(config, table, lambda _file: True)


@pytest.mark.parametrize(
    ("name", "value"),
    [
        # Where a secret and a config have the name, it is the secret's.
        ("app", b"z-secret"),
        ("a-config", b"a-config"),
        ("z-secret", b"z-secret"),
        ("motd", b"plain"),
        ("plain", b"plain"),
    ],
)
def test_secret_file_is_found_by_file_name_or_by_secret_name(
    api: LocalApi, name: str, value: bytes
):
    assert api.get("id-red", name).reveal() == value


def test_unknown_secret_or_service_gives_permission_denied(api: LocalApi) -> None:
    for service, name in (("id-red", "none"), ("id-blue", "app"), ("red", "app")):
        with pytest.raises(PermissionDenied):
            api.get(service, name)


def test_service_description_includes_service_id(api: LocalApi) -> None:
    """A service's name can be reused after its removal. Without the id, a caller could not tell the
    new service from the removed one.
    """
    found = api.describe("red", "/w")
    assert found is not None
    assert found.service == "red"
    assert found.service_id == "id-red"
    assert api.describe("blue", "/w") is None
