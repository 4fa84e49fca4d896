"""Marks the rotations that an operator ended; store formats up to 8 have only a sentence. Pure."""

from collections.abc import Iterator
from typing import Final

import msgspec

from strongroom.cluster.store.steps import Replace, Step
from strongroom.cluster.store.view import View

_SENTENCES: Final = frozenset(
    {
        "the secret was rotated or rolled back by hand meanwhile",
        "given up by an operator",
        "an urgent rotation took over before the new version was confirmed",
    }
)


def find_changes(view: View) -> Iterator[tuple[Step, ...]]:
    """Yield a change for each rotation that an operator has ended, and that lacks the mark."""
    for stored in view.rotations.intact():
        if stored.record.error in _SENTENCES and not stored.record.is_overruled:
            yield (Replace(stored, msgspec.structs.replace(stored.record, is_overruled=True)),)
