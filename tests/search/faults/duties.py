"""Checks that only the elected manager runs background jobs (duties), such as placing tasks.

Each write's audit record names the manager that made it. etcd stores both the elections and the
writes, so their revisions show who was elected at that moment. No clock is needed.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from strongroom.cluster.control.policy import Action
from strongroom.cluster.manager.duties import DUTY as DUTY_NAME
from tests.search.faults.entitlements import KINDS, Event

DUTY: Final = "duty"
"""The type of the event that is recorded when the duties pass to another manager.

The event's body names the newly elected manager. The body is None when no manager is elected.
"""
AUDIT_RECORD: Final = "link"
"""The event type for an audit record that contains any of the `DUTY_ACTIONS`."""
DUTY_KEY: Final = DUTY_NAME.encode()
DUTY_ACTIONS: Final = frozenset(
    {
        Action.PLACEMENT_CHANGE,
        Action.ROLLOUT_UPDATE,
        Action.ROTATION_STEP,
        Action.RECORD_SWEEP,
        Action.CLUSTER_ALIVE,
        Action.AUDIT_TRIM,
        Action.SECRET_RETIRE,
        Action.SECRET_WARN,
    }
)
"""The audited actions that only the manager elected to run the duties may perform."""


def filter_record_changes(events: Iterable[Event]) -> list[Event]:
    """Filter `events` down to changes of ordinary records, dropping elections and audit data."""
    return [
        (revision, moment, [change for change in changes if change[0] in KINDS])
        for revision, moment, changes in events
    ]


def check_duties(events: Iterable[Event], names: Mapping[str, str]) -> Iterator[str]:
    """Yield a message whenever a manager ran a background job without being elected to do so.

    `names` maps manager ids to manager names.
    """
    holder = ""
    for revision, _, changes in events:
        # Check writes first: their guard compares the election key as it was before this revision.
        for kind, _, body in changes:
            if kind == AUDIT_RECORD and body is not None and body["manager_id"] != holder:
                who = names.get(body["manager_id"], body["manager_id"])
                held = names.get(holder, holder) or "nobody"
                yield (
                    f"revision {revision}: {who} did {', '.join(body['actions'])}, "
                    f"and {held} held the duty"
                )
        for kind, _, body in changes:
            if kind == DUTY:
                holder = "" if body is None else body["holder"]


def count_elections(events: Iterable[Event]) -> int:
    """Count how often a manager was elected to run the cluster's background jobs."""
    return sum(
        kind == DUTY and body is not None for _, _, changes in events for kind, _, body in changes
    )
