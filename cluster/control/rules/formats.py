"""Refuses requests that need a newer store format than the cluster has.

`Requests` passes every decision to `check_steps_storable`, so a new field needs only its entry in
`store.records.codec`. An operation calls `require_storable` itself to refuse before it does other
work, or to name the feature in the operator's terms.
Source: docs/design/internals.md#store-formats.
"""

from collections.abc import Iterable

from strongroom.cluster.protocol.errors import Conflict
from strongroom.cluster.store.records.codec import FORMAT_OF, INTRODUCED, encode, find_newer_field
from strongroom.cluster.store.steps import Create, Replace, Step
from strongroom.cluster.store.view import View


def check_steps_storable(view: View, steps: Iterable[Step]) -> None:
    """Raise Conflict if a step writes a record kind or field that the store's format lacks."""
    if view.format >= max(INTRODUCED):  # the usual case: do not encode each record twice
        return
    for record in (step.record for step in steps if isinstance(step, Create | Replace)):
        if newer := find_newer_field(record.kind, encode(record), view.format):
            path, needed = newer
            parent, _, name = path.rpartition(".")
            require_format(view, needed, f"the {'field' if parent else 'record kind'} `{name}`")


def require_storable(view: View, path: str, what: str) -> None:
    """Raise Conflict unless `view.can_store(path)`; `what` names the feature."""
    require_format(view, FORMAT_OF[path], what)


def require_format(view: View, needed: int, what: str) -> None:
    """Raise Conflict if the store's format is older than `needed`; `what` names the feature."""
    if view.format < needed:
        raise Conflict(
            f"{what} needs the upgrade to be finished; once every manager runs this release, run "
            "`strongroom upgrade finish`"
        )
