"""The conditions for a new unlock key or recovery key.

Managers enforce them. The CLI checks them too, because it hands a key out before it registers it.
"""

from collections.abc import Collection, Sized
from typing import Final

from strongroom.cluster.protocol.errors import AlreadyExists, Conflict, NotFound

MOST_KEYS: Final = 32
"""The maximum number of unlock keys that a cluster can have."""
MOST_RECOVERY_KEYS: Final = 8


def check_room_for_unlock_key(keys: Sized) -> None:
    """Raise Conflict if the cluster already has the maximum number of unlock keys."""
    if len(keys) >= MOST_KEYS:
        raise Conflict(
            f"a cluster has at most {MOST_KEYS} unlock keys; remove one with `strongroom key "
            "unlock rm`"
        )


def check_room_for_recovery_key(count: int) -> None:
    """Raise Conflict if `count` has reached the maximum number of recovery keys."""
    if count >= MOST_RECOVERY_KEYS:
        raise Conflict(
            f"a cluster has at most {MOST_RECOVERY_KEYS} recovery keys; remove one with "
            "`strongroom backup key rm`"
        )


def check_new_unlock_key(names: Collection[str], name: str) -> None:
    """Raise Conflict unless an unlock key `name` can be added to the keys called `names`."""
    if name in names:
        raise AlreadyExists(
            f"{name} has an unlock key; replace it with `strongroom key unlock rotate {name}`"
        )
    check_room_for_unlock_key(names)


def require_unlock_key(names: Collection[str], name: str) -> None:
    """Raise NotFound unless `name` is among the unlock keys called `names`."""
    if name not in names:
        raise NotFound("there is no unlock key of this name; see `strongroom key unlock ls`")
