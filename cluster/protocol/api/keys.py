"""API operations for the keys that protect the store: record keys, root key and unlock keys.

These operations never receive an unlock key itself. The client derives two values from the unlock
key, and sends those: a public key, and a *verifier* (a one-way hash).
"""

from typing import Annotated, NotRequired, TypedDict

from strongroom.cluster.protocol.api.declaration import Body, Bounds, Written, operation


class KeyEpoch(TypedDict):
    """The result of rotating the key that encrypts the store's records.

    `epoch` is the new key's generation number. `resealed` counts the re-encrypted records.
    """

    epoch: int
    resealed: int


class Resealing(Written):
    """The progress of re-encrypting the store's records with the newest encryption key.

    `epoch` is that key's generation number. `left` counts the records that still use older keys.
    """

    epoch: int
    left: int


class OpeningKey(TypedDict):
    """A key that opens (decrypts) the root key: either an unlock key or a recovery key.

    Only unlock keys have a `name`.
    """

    id: str
    name: NotRequired[str]
    created_by: str


class RootKeyState(Written, total=False):
    """The status of the root key and of its rotation.

    `replaced_at` is the time of the last rotation. `step` is null unless a rotation is running.
    `waiting` lists the managers that hold up the current step. The listed unlock keys and recovery
    keys can decrypt the root key.
    """

    replaced_at: str | None
    step: int | None
    steps: int
    waiting: list[str]
    removals_since: bool
    unlock_keys: list[OpeningKey]
    recovery_keys: list[OpeningKey]


class RootKeyRotation(RootKeyState):
    """The root key's status after a request to rotate it.

    `started` says whether the request began a rotation. It is false if another rotation is running
    or has just finished.
    """

    started: bool


@operation("POST", "/v1/keys/rotate")
def rotate_key() -> KeyEpoch:
    """Re-encrypt every record in the store with a new key.

    The request can take minutes. To do the same with short requests, use `POST /v1/keys/epochs` and
    then `POST /v1/keys/reseal`.
    """


@operation("POST", "/v1/keys/epochs")
def start_key_epoch() -> Resealing:
    """Start encrypting records with a new key. Existing records are not re-encrypted."""


@operation("POST", "/v1/keys/reseal")
def reseal_records() -> Resealing:
    """Re-encrypt records that still use an old encryption key.

    Each request works for a few seconds. Repeat the request until `left` is 0 in the response.
    """


@operation("GET", "/v1/keys/root")
def inspect_root_key() -> RootKeyState:
    """Show when the root key was replaced, and the managers that a rotation waits for."""


@operation("POST", "/v1/keys/root/rotate")
def rotate_root_key(*, again: bool = False) -> RootKeyRotation:
    """Start a rotation of the root key.

    Within an hour of the previous rotation, the request counts as a duplicate and does nothing. Set
    `again` to rotate anyway. Removing an operator or a manager is a new reason to rotate, so the
    next request needs no `again`, and starts a running rotation afresh.
    """


class UnlockKeyDraft(Body):
    """Identifies an unlock key without revealing it.

    The client derives both fields from the unlock key. `verifier` is a one-way hash.
    """

    public_key: bytes
    verifier: bytes


class UnlockKeyState(TypedDict):
    """An unlock key, and the managers that it can unlock.

    A removed key remains listed as long as it can still unlock any manager.
    """

    id: str
    name: str
    created_at: str | None
    created_by: str | None
    opens: list[str]
    removed: bool


class SelfUnlockingManager(TypedDict):
    """A manager that is unlocked automatically at startup.

    `key_id` and `valid` are null if the cluster does not know which unlock key the manager uses.
    """

    manager: str
    key_id: str | None
    valid: bool | None


class UnlockKeyList(TypedDict):
    """The cluster's unlock keys.

    `waiting` lists the managers that have not yet applied the latest change to the unlock keys.
    """

    unlock_keys: list[UnlockKeyState]
    waiting: list[str]
    self_unlocking: list[SelfUnlockingManager]


class UnlockKeyVerdict(TypedDict):
    """The result of checking an unlock key. `opens` lists the managers that the key unlocks."""

    id: str
    name: str
    valid: bool
    opens: list[str]


class ChangedUnlockKey(Written):
    """An unlock key that was added, replaced or removed. `id` is absent after a removal."""

    name: str
    id: NotRequired[str]


@operation("GET", "/v1/unlock-keys")
def list_unlock_keys(*, wait: Annotated[float, Bounds(ge=0, le=30.0)] = 0.0) -> UnlockKeyList:
    """List the unlock keys and the managers that each key unlocks.

    The response is delayed for up to `wait` seconds, until all managers have applied the latest
    change to the unlock keys.
    """


@operation("POST", "/v1/unlock-keys/verify")
def verify_unlock_key(*, body: UnlockKeyDraft) -> UnlockKeyVerdict:
    """Check whether an unlock key is valid, and show which managers it unlocks.

    The body contains only data derived from the key.
    """


@operation("PUT", "/v1/unlock-keys/{name}", status=201)
def add_unlock_key(name: str, *, body: UnlockKeyDraft) -> ChangedUnlockKey:
    """Add an unlock key under a new name. The body contains only data derived from the key."""


@operation("POST", "/v1/unlock-keys/{name}/rotate")
def rotate_unlock_key(name: str, *, body: UnlockKeyDraft) -> ChangedUnlockKey:
    """Replace the named unlock key with a new key.

    This starts a rotation of the root key, which `GET /v1/keys/root` shows.
    """


@operation("DELETE", "/v1/unlock-keys/{name}")
def remove_unlock_key(name: str) -> ChangedUnlockKey:
    """Remove an unlock key.

    This starts a rotation of the root key, which `GET /v1/keys/root` shows. A manager that is down
    holds up that rotation, and accepts the key until it has reconnected to the cluster.
    """
