"""Shortens long lists of names for messages."""

from collections.abc import Sequence


def join_first(names: Sequence[str], limit: int) -> str:
    """Return the first `limit` names and the number of the others: "a, b and 3 more"."""
    more = f" and {len(names) - limit} more" if len(names) > limit else ""
    return ", ".join(names[:limit]) + more
