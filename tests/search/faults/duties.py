"""Checks that only the manager that holds the duty performs the duty's actions.

The election's key is in the same engine as the records, so revisions order both and timing does not
matter. If a manager wrote after it lost the duty, the audit record of that write shows it.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from strongroom.cluster.control.policy import Action
from strongroom.cluster.manager.duties import DUTY as DUTY_NAME
from tests.search.faults.entitlements import KINDS, Event

DUTY: Final = "duty"
"""The kind of event that names the duty's holder; its body is None while there is no holder."""
AUDIT_RECORD: Final = "link"
"""The kind of event that lists a manager's audited actions that require the duty."""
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
"""The actions that only the holder of the duty may perform."""


def of_records(events: Iterable[Event]) -> list[Event]:
    """Return the events with only their record changes, without the duty events."""
    return [
        (revision, moment, [change for change in changes if change[0] in KINDS])
        for revision, moment, changes in events
    ]


def duty_faults(events: Iterable[Event], names: Mapping[str, str]) -> Iterator[str]:
    """Yield a message for each duty action performed by a manager that did not hold the duty.

    `names`: manager id -> name.
    """
    holder = ""
    for revision, _, changes in events:
        # A guard looks at the state before its transaction, which never writes the campaign's key.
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


def terms(events: Iterable[Event]) -> int:
    """Return how many times a manager acquired the duty."""
    return sum(
        kind == DUTY and body is not None for _, _, changes in events for kind, _, body in changes
    )
