"""A node that renders a service's templates on real mounts."""

from pathlib import Path

from msgspec.structs import replace

from strongroom.agent.config import AgentConfig
from strongroom.agent.mounts.table import MountTable
from strongroom.cluster.host.system import Entropy
from strongroom.cluster.pki.node_envelope import EnvelopeSuite, NodeKeys, Recipient, staged
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.protocol.wire import FileSpec, Inserted, ServiceAssignment, VersionKey

KEYS = NodeKeys.generate("node1", (EnvelopeSuite.X25519,))


def build_db_file(version: int) -> FileSpec:
    return FileSpec("pw", "s1", "db", version, None, None, 0o440, wipe_on_lease_loss=False)


def build_template(*secrets: FileSpec, **changes: object) -> FileSpec:
    inserted = tuple(
        Inserted(
            secret.name,
            secret.secret_id,
            secret.version,
            secret.wipe_on_lease_loss,
            secret.lease_s,
            secret.config,
        )
        for secret in secrets
    )
    made = FileSpec(
        "app.json", "c1", "app", 1, None, None, 0o400, wipe_on_lease_loss=False, config=True,
        template=inserted,
    )  # fmt: skip
    return replace(made, **changes)


def build_red_service(*files: FileSpec, **changes: object) -> ServiceAssignment:
    return replace(ServiceAssignment("id-red", "red", 61_001, 61_001, 1, files), **changes)


class Node:
    """A test node built on the agent's real `MountTable`, which manages the mounts that hold
    services' secrets. Its methods deliver and read the files of a sample service named `red`.
    """

    def __init__(self, run_dir: Path) -> None:
        self.config = AgentConfig(data_dir=run_dir / "data", run_dir=run_dir)
        self.table = MountTable(self.config)

    def apply(self, service: ServiceAssignment, **values: bytes) -> str:
        """Create or update the secret files of `service`. Return the error message, or an empty
        string on success.

        Each keyword argument supplies a secret value. Its name is a two-character secret id
        followed by a version: `s12=b"x"` is version 2 of the secret `s1`.
        """
        recipient = Recipient.choose(KEYS.public_keys(), "node1", "s")
        sent = [(VersionKey(k[:2], int(k[2:])), SecretBytes(v)) for k, v in values.items()]
        sealed = staged(recipient.seal(sent, Entropy()), EnvelopeSuite.X25519, "s") if sent else {}
        (result,) = self.table.apply([service], sealed, KEYS).results
        return result.error

    def restart(self) -> None:
        """Simulate an agent restart: replace the `MountTable` with a new one, which takes over the
        existing secret mounts.
        """
        self.table.close()
        self.table = MountTable(self.config)
        self.table.adopt()

    def read(self, target: str = "app.json") -> bytes:
        return (self.config.mount_root / "red" / target).read_bytes()
