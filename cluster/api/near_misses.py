"""Refuses a write request that misspells the query parameter `confine` or `canary`.

Other unknown query parameters are ignored, and released clients may rely on that. But these two
parameters restrict which nodes get a secret. Ignoring a misspelling would send the secret to nodes
that should not have it, which cannot be undone.
"""

from collections.abc import Iterable
from difflib import get_close_matches
from typing import Final

from strongroom.cluster.protocol.api.declaration import Operation
from strongroom.cluster.protocol.errors import InvalidRequest

_STEMS: Final = {"confine": "confin", "canary": "canar"}
"""Maps each parameter that is checked for misspellings to its word stem.

An unknown parameter counts as a misspelling if it contains a stem, as `confined` and `canaries` do.
"""
_SIMILARITY: Final = 0.82
"""How similar an unknown parameter must be to `confine` or `canary` to count as a typo.

The number is a difflib ratio. It catches a one-letter slip such as `confne`, but not `config` or
`confirm`.
"""


def restrictions_of(operation: Operation[..., object]) -> list[str]:
    """Return which of the parameters `confine` and `canary` an API operation accepts.

    These parameters restrict which nodes get a secret. The operation may accept them in the query
    string or in the body.
    """
    return [name for name in _STEMS if name in operation.types or hasattr(operation.body, name)]


def refuse_near_misses(operation: Operation[..., object], sent: Iterable[str]) -> None:
    """Raise InvalidRequest if a query parameter looks like a typo of `confine` or `canary`.

    `sent` holds the names of the request's query parameters. A typo is ignored if `operation` would
    not accept the correct name either.
    """
    unknown = [name.lower() for name in sent if name not in operation.types]
    if not unknown:
        return
    for parameter in restrictions_of(operation):
        has_stem = any(_STEMS[parameter] in name for name in unknown)
        if has_stem or get_close_matches(parameter, unknown, cutoff=_SIMILARITY):
            place = "query parameter" if parameter in operation.types else "body's field"
            raise InvalidRequest(
                "an unknown query parameter looks like a restriction, so nothing was changed; "
                f"use the {place} `{parameter}`"
            )
