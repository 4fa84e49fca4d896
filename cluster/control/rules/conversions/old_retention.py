"""Lets secrets from releases up to 0.9.0 keep ten earlier values instead of one. Pure.

With one value, two wrong rotations destroy the good one. Those releases did not record whether an
operator had chosen `keep` = 1, so every such secret is raised. Each record shows by itself whether
it is converted: a marker for the whole store could not be set while one secret is damaged, and the
next start would then overrule a choice that an operator has made since.
"""

from collections.abc import Iterator

from msgspec.structs import replace

from strongroom.cluster.control.rules.secrets.versions import DEFAULT_KEEP, has_former_default
from strongroom.cluster.store.steps import Replace, Step
from strongroom.cluster.store.view import View


def find_changes(view: View) -> Iterator[tuple[Step, ...]]:
    """Yield one change for each secret that still has the former default of `keep`."""
    for stored in view.secrets.intact():
        if has_former_default(stored.record):
            raised = replace(stored.record, keep=DEFAULT_KEEP, keep_is_default=True)
            yield (Replace(stored, raised),)
