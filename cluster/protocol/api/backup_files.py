"""Creating backups, and the audit exports that managers copy from each other for them."""

from typing import Annotated, TypedDict

from strongroom.cluster.protocol.api.declaration import Body, Bounds, operation


class StoredBackup(Body):
    """A backup that the caller has stored."""

    keys: Annotated[str, Bounds(max_length=64)]


class BackupsDue(TypedDict):
    """The types of keys that have changed since the last stored backup."""

    changed: list[str]


class AuditExport(TypedDict):
    """A file of trimmed audit links; `modified_at` is in Unix seconds."""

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
    """Return a backup of the whole store at one revision: a file of ciphertext. With the revision
    `since`, the last 32 bytes `base` (in hex) and the field `exported` of an earlier one, return an
    increment of that. The request is audited; only local root gets a backup while the audit cannot
    be written. An incomplete file lacks its digest."""


@operation("POST", "/v1/backup/stored")
def record_stored_backup(*, body: StoredBackup) -> BackupsDue:
    """Record that a backup is stored, so that `status` stops asking for one. `keys` is the field of
    that name in the backup's head."""


@operation("GET", "/v1/audit-exports")
def list_audit_exports() -> AuditExportList:
    """List the audit exports on this manager, for other managers."""


@operation("GET", "/v1/audit-exports/{name}")
def get_audit_export(name: str) -> bytes:
    """Return an audit export, which is ciphertext, for other managers."""


@operation("GET", "/admin/backup", listener="admin")
def create_backup_while_waiting() -> bytes:
    """Return a backup of this manager's data while it is unlocked and waits for a quorum. Its
    engine is restarted for that."""
