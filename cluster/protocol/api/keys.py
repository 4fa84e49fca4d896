"""The keys that seal the store: the record key, the root key, and unlock keys.

No unlock key is ever sent here, only what the cluster needs to seal to it.
"""

from typing import Annotated, NotRequired, TypedDict

from strongroom.cluster.protocol.api.declaration import Body, Bounds, Written, operation


class KeyEpoch(TypedDict):
    """The new key epoch, and the number of records that were sealed under it."""

    epoch: int
    resealed: int


class Resealing(Written):
    """The current key epoch, and the number of records that are still sealed under older ones."""

    epoch: int
    left: int


class OpeningKey(TypedDict):
    """An unlock key, which has a name, or a recovery key."""

    id: str
    name: NotRequired[str]
    created_by: str


class RootKeyState(Written, total=False):
    """When the root key was replaced, the step of its rotation or null, the managers that this step
    waits for, and the keys that open it."""

    replaced_at: str | None
    step: int | None
    steps: int
    waiting: list[str]
    removals_since: bool
    unlock_keys: list[OpeningKey]
    recovery_keys: list[OpeningKey]


class RootKeyRotation(RootKeyState):
    """Whether a rotation was started; if not, the state of the root key."""

    started: bool


@operation("POST", "/v1/keys/rotate")
def rotate_key() -> KeyEpoch:
    """Start a new key epoch and reseal every record under it. The response can take minutes; the
    next two operations do the same in short steps."""


@operation("POST", "/v1/keys/epochs")
def start_key_epoch() -> Resealing:
    """Start a new key epoch, without resealing."""


@operation("POST", "/v1/keys/reseal")
def reseal_records() -> Resealing:
    """Reseal records of older key epochs for some seconds. Repeat it until none is `left`."""


@operation("GET", "/v1/keys/root")
def inspect_root_key() -> RootKeyState:
    """Show when the root key was replaced, and the managers that a rotation waits for."""


@operation("POST", "/v1/keys/root/rotate")
def rotate_root_key(*, again: bool = False) -> RootKeyRotation:
    """Start to replace the root key. Without `again`, nothing starts within an hour after the last
    rotation, unless a key, operator or manager was removed since."""


class UnlockKeyDraft(Body):
    """What a key's owner derives from it for the cluster."""

    public_key: bytes
    verifier: bytes


class UnlockKeyState(TypedDict):
    """An unlock key and the managers that it opens. A removed key is listed while it opens one."""

    id: str
    name: str
    created_at: str | None
    created_by: str | None
    opens: list[str]
    removed: bool


class SelfUnlockingManager(TypedDict):
    """A manager that unlocks itself; `key_id` and `valid` are null if its key is not known."""

    manager: str
    key_id: str | None
    valid: bool | None


class UnlockKeyList(TypedDict):
    """The unlock keys; `waiting` are the managers that have not applied the last change."""

    unlock_keys: list[UnlockKeyState]
    waiting: list[str]
    self_unlocking: list[SelfUnlockingManager]


class UnlockKeyVerdict(TypedDict):
    """Which unlock key this is, whether it is valid, and the managers that it opens."""

    id: str
    name: str
    valid: bool
    opens: list[str]


class ChangedUnlockKey(Written):
    """The name of an unlock key and, unless it was removed, its id."""

    name: str
    id: NotRequired[str]


@operation("GET", "/v1/unlock-keys")
def list_unlock_keys(*, wait: Annotated[float, Bounds(ge=0, le=30.0)] = 0.0) -> UnlockKeyList:
    """List the unlock keys and the managers that each opens. With `wait`, respond when no manager
    is `waiting`, or after that many seconds."""


@operation("POST", "/v1/unlock-keys/verify")
def verify_unlock_key(*, body: UnlockKeyDraft) -> UnlockKeyVerdict:
    """Show which unlock key this is, and whether it is valid."""


@operation("PUT", "/v1/unlock-keys/{name}", status=201)
def add_unlock_key(name: str, *, body: UnlockKeyDraft) -> ChangedUnlockKey:
    """Add an unlock key under a new name. The key itself stays with the caller."""


@operation("POST", "/v1/unlock-keys/{name}/rotate")
def rotate_unlock_key(name: str, *, body: UnlockKeyDraft) -> ChangedUnlockKey:
    """Replace the unlock key of this name by another one."""


@operation("DELETE", "/v1/unlock-keys/{name}")
def remove_unlock_key(name: str) -> ChangedUnlockKey:
    """Remove an unlock key. It still opens a manager that is down, until that one is back."""
