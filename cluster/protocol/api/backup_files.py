"""API operations for creating backups and for copying audit log exports between managers.

Managers copy each other's export files in order to include them in backups.
"""

from typing import Annotated, TypedDict

from strongroom.cluster.protocol.api.declaration import Body, Bounds, operation


class StoredBackup(Body):
    """A client's confirmation that it has saved a backup."""

    keys: Annotated[str, Bounds(max_length=64)]


class BackupsDue(TypedDict):
    """The reasons why a new backup is due.

    `changed` lists the types of cryptographic keys that have changed since the last saved backup.
    """

    changed: list[str]


class AuditExport(TypedDict):
    """A file of old audit records that were moved out of the store.

    `modified_at` is in Unix seconds.
    """

    name: str
    size: int
    modified_at: float


class AuditExportList(TypedDict):
    """The audit exports on one manager, the oldest first."""

    exports: list[AuditExport]


@operation("GET", "/v1/backup")
def create_backup(
    *,
    since: Annotated[str | None, Bounds(max_length=100)] = None,
    base: Annotated[str, Bounds(pattern="^[0-9a-f]{64}$")] = "0" * 64,
    exported: Annotated[int | None, Bounds(ge=0, le=2**62)] = None,
) -> bytes:
    """Download an encrypted backup of the store at one revision.

    An incremental backup needs three values from the previous backup file. `since` is the revision,
    `base` is the last 32 bytes in hex, and `exported` is copied from the header.

    The request is audited. While the audit log cannot be written, only root on the admin socket can
    get a backup. A complete file ends with a digest, which a truncated download lacks.
    """


@operation("POST", "/v1/backup/stored")
def record_stored_backup(*, body: StoredBackup) -> BackupsDue:
    """Record that the client has saved a backup.

    The backup file's header has a field `keys`. Send that value as `keys` in the request body.
    `strongroom status` then stops warning that a backup is due.
    """


@operation("GET", "/v1/audit-exports")
def list_audit_exports() -> AuditExportList:
    """List this manager's audit export files. Other managers call this to copy the files."""


@operation("GET", "/v1/audit-exports/{name}")
def get_audit_export(name: str) -> bytes:
    """Download an encrypted audit export file. Other managers call this to copy the file."""


@operation("GET", "/admin/backup", listener="admin")
def create_backup_while_waiting() -> bytes:
    """Download a backup from an unlocked manager that is waiting for a quorum.

    Creating the backup restarts the manager's storage engine.
    """
