"""Gives codes to the notices that store formats up to 8 have only as text. Pure."""

from collections.abc import Iterator

from strongroom.cluster.protocol.notices import read_notice
from strongroom.cluster.store.records.services import with_notice
from strongroom.cluster.store.steps import Replace, Step
from strongroom.cluster.store.view import View


def find_changes(view: View) -> Iterator[tuple[Step, ...]]:
    """Yield a change for each task whose notice has no codes."""
    for stored in view.task_statuses.intact():
        status = stored.record
        if status.on_change_error and not status.notice_codes:
            yield (Replace(stored, with_notice(status, read_notice(status.on_change_error))),)
