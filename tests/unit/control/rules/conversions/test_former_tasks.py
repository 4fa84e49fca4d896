"""A task that an earlier release moved off a node keeps its files there after the upgrade."""

import pytest
from msgspec.structs import replace

from strongroom.cluster.control.rules.placement import returned_nodes
from strongroom.cluster.manager.storage.upgrading import upgrade_store
from strongroom.cluster.store.records.services import (
    EndedState,
    EndedTask,
    FormerTaskState,
    TaskHistoryRecord,
    new_task,
)


async def convert(lab, reason):
    """Store the records of 0.9.0 about a task that moved from n1 to n2, while n3 got a new one."""
    n1, n2, n3 = [await lab.join(name) for name in ("n1", "n2", "n3")]
    service = (await lab.create_service("web", replicas=2)).record.id
    ended = EndedTask(n1, "n1", EndedState.ORPHANED, 1.0, 2.0, reason)
    await lab.write(TaskHistoryRecord(id=service, ended=(ended,)))
    await lab.write(new_task(service, n2, 2.0, "in place of n1: node n1 is down"))
    await lab.write(new_task(service, n3, 3.0, "the least loaded node that fits"))
    await upgrade_store(lab.store, "m1", lab.clock.now_s())
    revision = lab.view.revision
    await upgrade_store(lab.store, "m1", lab.clock.now_s())
    assert lab.view.revision == revision
    return returned_nodes.list_of_node(lab.view, n1), ended, n2


@pytest.mark.parametrize(
    ("reason", "state"),
    [
        ("node n1 is down", FormerTaskState.ABSENT),
        ("node n1 was down, and keeps the files for a running program", FormerTaskState.RUNNING),
        ("node n1 was down, and keeps files that a program may use", FormerTaskState.UNKNOWN),
    ],
)
async def test_old_reason_gives_the_state_of_the_files_and_the_replacement(lab, reason, state):
    (former,), ended, n2 = await convert(lab, reason)
    assert former.ended == replace(ended, files_state=state)
    assert [task.node_id for task in returned_nodes.find_replacements(lab.view, former)] == [n2]


@pytest.mark.parametrize(
    "reason",
    [
        "node n1 was down, and a program on another node has taken over",
        "node n1 was down",
        "node n1 is drained by ada",
    ],
)
async def test_other_old_reasons_leave_no_files_on_the_node(lab, reason):
    assert (await convert(lab, reason))[0] == []
