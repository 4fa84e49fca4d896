"""API operations for creating backups and for copying audit log exports between managers.

Managers copy each other's export files in order to include them in backups.
"""

from typing import Annotated, TypedDict

from strongroom.cluster.protocol.api.declaration import Body, Bounds, operation


class StoredBackup(Body):
    """A client's confirmation that it has saved a backup."""

    keys: Annotated[str, Bounds(max_length=64)]
    revision: Annotated[str, Bounds(max_length=100)] = ""
    """The backup's revision. Without it, the backup's values do not count as saved."""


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

    For an incremental backup, identify the previous backup file. Set `since` to that file's
    revision, and `base` to its last 32 bytes in hex. Copy `exported` from its header. If the root
    key was replaced after that backup, the response is a full backup, whose header has no `base`.

    The request is audited, and is refused if the audit log cannot be written. Root on the admin
    socket is exempt from that refusal. The file ends with a digest, so a truncated download can be
    detected.
    """


@operation("POST", "/v1/backup/stored")
def record_stored_backup(*, body: StoredBackup) -> BackupsDue:
    """Record that the client has saved a backup.

    `strongroom status` then stops warning that a backup is due. Copy the request's fields from the
    backup file's header.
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
