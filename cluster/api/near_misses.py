"""Refuses a write whose query misspells a restriction.

Unknown query parameters are ignored, and released clients may rely on that. But a write without its
restriction sends a value to nodes that should not get it, which cannot be undone.
"""

from collections.abc import Iterable
from difflib import get_close_matches
from typing import Final

from strongroom.cluster.protocol.api.declaration import Operation
from strongroom.cluster.protocol.errors import InvalidRequest

_STEMS: Final = {"confine": "confin", "canary": "canar"}
"""Each parameter that restricts delivery, with the stem that its other word forms contain."""
_SIMILARITY: Final = 0.82
"""The similarity from which an unknown parameter counts as a misspelling.

One wrong, missing, added or swapped letter reaches it; `config` and `confirm` do not.
"""


def restrictions_of(operation: Operation[..., object]) -> list[str]:
    """Return the restrictions that an operation takes, in its query or in its body."""
    return [name for name in _STEMS if name in operation.types or hasattr(operation.body, name)]


def refuse_near_misses(operation: Operation[..., object], sent: Iterable[str]) -> None:
    """Raise InvalidRequest for an unknown query parameter that resembles a restriction."""
    unknown = [name.lower() for name in sent if name not in operation.types]
    for right in restrictions_of(operation) if unknown else ():
        has_stem = any(_STEMS[right] in name for name in unknown)
        if has_stem or get_close_matches(right, unknown, cutoff=_SIMILARITY):
            place = "query parameter" if right in operation.types else "body's field"
            raise InvalidRequest(
                "an unknown query parameter looks like a restriction, so nothing was changed; "
                f"use the {place} `{right}`"
            )
