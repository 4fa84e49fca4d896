"""Recovery keys, which open backups."""

from typing import TypedDict

from strongroom.cluster.protocol.api.declaration import Body, Written, operation


class RecoveryKeyDraft(Body):
    """The cluster's half of a recovery key."""

    public_key: bytes
    proof_key: bytes


class RecoveryKeyId(Written):
    """The id of a recovery key."""

    id: str


class RecoveryKeyState(RecoveryKeyId):
    """A recovery key that is in force."""

    created_at: str
    created_by: str


class RecoveryKeyList(TypedDict):
    """Recovery keys, oldest first."""

    recovery_keys: list[RecoveryKeyState]


@operation("GET", "/v1/recovery-keys")
def list_recovery_keys() -> RecoveryKeyList:
    """List the recovery keys, which open backups."""


@operation("POST", "/v1/recovery-keys", status=201)
def create_recovery_key(*, body: RecoveryKeyDraft) -> RecoveryKeyState:
    """Add a recovery key, which opens all later backups. The offline half stays with the caller."""


@operation("DELETE", "/v1/recovery-keys/{key_id}")
def remove_recovery_key(key_id: str) -> RecoveryKeyId:
    """Remove a recovery key. It still opens the backups that were made for it."""
