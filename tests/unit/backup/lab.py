"""Helpers that fill a test cluster with records, write its backups to files and verify them."""

from collections.abc import AsyncIterator
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path

from strongroom.cluster.backup.creating import Backups, Base, RecoveryKeys
from strongroom.cluster.backup.export_copies import ExportCopies
from strongroom.cluster.backup.keys import OpeningKey, RecoveryKey
from strongroom.cluster.backup.reading import OpenBackup, Verification, digest_of, read_cover
from strongroom.cluster.control.issuing import trust_bundle
from strongroom.cluster.control.policy import Principal, Role
from strongroom.cluster.control.requests import RequestContext
from strongroom.cluster.pki.tls import client_context
from strongroom.cluster.protocol.api.recovery_keys import RecoveryKeyDraft
from strongroom.cluster.protocol.identity import Kind, SpiffeId
from strongroom.cluster.protocol.ids import Revision
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.store.audit_trim import AuditTrim
from strongroom.cluster.store.records.audit import AuditEntry
from tests.servers.manager.initialised_cluster import TRUST_DOMAIN, InitialisedCluster


def build_operator(name: str, role: Role) -> Principal:
    """Return the `Principal` (an authenticated identity with its rights) of an operator with this
    name and role.
    """
    identity = SpiffeId(TRUST_DOMAIN, Kind.OPERATOR, name)
    return Principal(identity, str(identity), role)


ADA = build_operator("ada", Role.ADMIN)


@dataclass
class BackupLab:
    """A test cluster, with methods that write its backups into `directory`."""

    founded: InitialisedCluster
    directory: Path

    @property
    def backups(self) -> Backups:
        founded = self.founded
        return Backups(founded.cases.requests, founded.seal_key, founded.entropy, self.exports)

    @cached_property
    def exports(self) -> ExportCopies:
        return ExportCopies(
            requests=self.founded.cases.requests,
            directory=self.directory / "audit",
            manager_id=self.founded.cases.manager_id,
            create_context=lambda: client_context(trust_bundle(self.founded.store.view).control),
        )

    async def trim_audit(self) -> Path:
        """Move the audit log's entries to an export file, and return the file's path."""
        founded = self.founded
        trim = AuditTrim(
            founded.store, founded.clock, founded.entropy, self.exports.directory,
            founded.cases.manager_id,
        )  # fmt: skip
        entry = AuditEntry(at=0.0, caller="c", action="audit.trim", resource="audit", allowed=True)
        checkpoint = await trim.trim((), lambda _detail: entry)
        return self.exports.directory / checkpoint.export

    async def create_increment(self, base: Path, name: str) -> Path:
        """Write an incremental backup that continues the backup file `base`."""
        head = read_cover(base).head
        continued = Base(Revision.parse(head.revision), digest_of(base), head.exported)
        return await self.write(await self.backups.create(ADA, base=continued), name)

    @property
    def recovery_keys(self) -> RecoveryKeys:
        return RecoveryKeys(self.founded.cases.requests)

    def context(self) -> RequestContext:
        """Return a `RequestContext` with a new request id, for calling the manager's operations as
        the test's admin.
        """
        return RequestContext(ADA, self.founded.entropy.id(), "digest")

    async def add_secret(self, name: str, content: bytes = b"canary") -> None:
        """Create a secret."""
        secrets = self.founded.cases.secrets
        await secrets.create(self.context(), name, {}, SecretBytes(content))

    async def add_recovery_key(self) -> RecoveryKey:
        """Register a new recovery key in the cluster, and return its private key."""
        key = RecoveryKey.generate(self.founded.entropy)
        await self.recovery_keys.create(
            self.context(),
            RecoveryKeyDraft(public_key=key.public_key, proof_key=key.proof_key.reveal()),
        )
        return key

    async def create(self, name: str = "file.backup") -> Path:
        """Write a full backup of the test cluster to the file `name`, and return its path."""
        return await self.write(await self.backups.create(ADA), name)

    async def write(self, parts: AsyncIterator[bytes], name: str = "file.backup") -> Path:
        """Write a stream of backup parts to a file, and return its path."""
        path = self.directory / name
        path.write_bytes(b"".join([part async for part in parts]))
        return path


def verify_backup(path: Path, key: OpeningKey, *increments: Path) -> Verification:
    """Decrypt and verify the backup at `path`, together with any incremental backups that continue
    it. Return the completed `Verification`.
    """
    verification = Verification(OpenBackup.open(path, key, *increments))
    assert list(verification.run())
    return verification
