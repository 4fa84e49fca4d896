"""API operations on recovery keys, which decrypt backups when no unlock key is left."""

from typing import TypedDict

from strongroom.cluster.protocol.api.declaration import Body, Written, operation


class RecoveryKeyDraft(Body):
    """A request to add a recovery key.

    The request does not contain the private key that decrypts backups. That key stays with the
    client.
    """

    public_key: bytes
    proof_key: bytes


class RecoveryKeyId(Written):
    """The id of a recovery key."""

    id: str


class RecoveryKeyState(RecoveryKeyId):
    """An active recovery key: its id, and when and by whom it was created."""

    created_at: str
    created_by: str


class RecoveryKeyList(TypedDict):
    """Recovery keys, oldest first."""

    recovery_keys: list[RecoveryKeyState]


@operation("GET", "/v1/recovery-keys")
def list_recovery_keys() -> RecoveryKeyList:
    """List the recovery keys, which decrypt backups."""


@operation("POST", "/v1/recovery-keys", status=201)
def create_recovery_key(*, body: RecoveryKeyDraft) -> RecoveryKeyState:
    """Add a recovery key, which can decrypt all future backups.

    The client keeps the private key, and does not send it to the cluster.
    """


@operation("DELETE", "/v1/recovery-keys/{key_id}")
def remove_recovery_key(key_id: str) -> RecoveryKeyId:
    """Remove a recovery key. The key can still decrypt backups made while it was active."""
