"""Helpers that mount services with files of a chosen size, and measure the memory used."""

import os

from strongroom.agent.config import AgentConfig
from strongroom.agent.mounts.table import MountTable, Outcome
from strongroom.cluster.host.system import Entropy
from strongroom.cluster.pki.node_envelope import EnvelopeSuite, Recipient, staged
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.protocol.wire import FileSpec, ServiceAssignment, VersionKey
from tests.unit.agent.mounts.rendering_node import KEYS

KIB = 1024


def build_file(secret: str, version: int = 1) -> FileSpec:
    return FileSpec(secret, secret, secret, version, None, None, 0o440, wipe_on_lease_loss=False)


def build_service(name: str, *files: FileSpec, uid: int = 0) -> ServiceAssignment:
    uid = uid or 61_000 + ord(name[0])
    return ServiceAssignment(name, name, uid, uid, 1, files or (build_file(name),))


def apply(table: MountTable, *services: ServiceAssignment, **values: bytes) -> Outcome:
    """Make `table` create or update the secret files of the given services, and return the outcome.

    Each keyword argument supplies a secret value. Its name is a secret id followed by a version:
    `a2=b"x"` is version 2 of the secret `a`.
    """
    recipient = Recipient.choose(KEYS.public_keys(), "node1", "s")
    sent = [(VersionKey(k[:-1], int(k[-1])), SecretBytes(v)) for k, v in values.items()]
    sealed = staged(recipient.seal(sent, Entropy()), EnvelopeSuite.X25519, "s")
    return table.apply(services, sealed, KEYS)


def measure_used_bytes(config: AgentConfig) -> int:
    found = [os.statvfs(path) for path in config.mount_root.iterdir() if os.path.ismount(path)]
    return sum((usage.f_blocks - usage.f_bfree) * usage.f_frsize for usage in found)
