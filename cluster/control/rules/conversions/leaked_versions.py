"""Marks the versions that an urgent rotation followed in releases up to 0.9.0. Pure.

Those releases stored no mark. But an urgent rotation ended a version's overlap in the very moment
in which it created the next version, and the record still shows both times.
"""

from collections.abc import Iterator

from msgspec.structs import replace

from strongroom.cluster.store.records.secrets import SecretRecord
from strongroom.cluster.store.steps import Replace, Step
from strongroom.cluster.store.view import View


def find_changes(view: View) -> Iterator[tuple[Step, ...]]:
    """Yield one change for each secret with a leaked version that lacks its mark."""
    for stored in view.secrets.intact():
        secret = stored.record
        if len(secret.versions) > 1 and (turn := _find_last_leaked_turn(secret)):
            versions = tuple(
                replace(version, leaked=True) if 0 < version.left_turn <= turn else version
                for version in secret.versions
            )
            if versions != secret.versions:
                yield (Replace(stored, replace(secret, versions=versions)),)


def _find_last_leaked_turn(secret: SecretRecord) -> int:
    """Return the highest `left_turn` of a version whose overlap an urgent rotation ended, or 0."""
    created = {version.created_at: version.number for version in secret.versions}
    turns = (
        left.left_turn
        for left in secret.versions
        if left.retire_at is not None and created.get(left.retire_at, 0) > left.number
        # A routine rotation, too, gives an expired version no overlap.
        if left.expires_at is None or left.retire_at < left.expires_at or not secret.overlap_s
    )
    return max(turns, default=0)
