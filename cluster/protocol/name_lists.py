"""Shortens long lists of names for messages."""

from collections.abc import Sequence


def join_first(names: Sequence[str], limit: int) -> str:
    """Join the first `limit` names and count the rest, as in "a, b and 3 more"."""
    more = f" and {len(names) - limit} more" if len(names) > limit else ""
    return ", ".join(names[:limit]) + more
