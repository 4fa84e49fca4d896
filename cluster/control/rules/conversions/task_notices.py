"""Gives codes to the reports that store formats up to 8 have only as text. Pure."""

from collections.abc import Iterator

import msgspec

from strongroom.cluster.protocol.notices import read_notice, tells_of_skipped_check
from strongroom.cluster.store.records.services import with_notice
from strongroom.cluster.store.steps import Replace, Step
from strongroom.cluster.store.view import View


def find_changes(view: View) -> Iterator[tuple[Step, ...]]:
    """Yield a change for each task whose notice or skipped health check has no code."""
    for stored in view.task_statuses.intact():
        status = stored.record
        if status.on_change_error and not status.notice_codes:
            status = with_notice(status, read_notice(status.on_change_error))
        if tells_of_skipped_check(status.health_detail):
            status = msgspec.structs.replace(status, is_check_skipped=True)
        if status != stored.record:
            yield (Replace(stored, status),)
