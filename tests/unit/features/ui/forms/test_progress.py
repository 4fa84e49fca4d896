"""Tests the progress messages that the web UI shows after a form is submitted."""

import pytest

from strongroom.cluster.features.ui.forms.progress import describe_rollout, describe_rotation

ROLLOUT = {"id": "r1", "state": "finished", "done": True, "reached": 2, "total": 2, "reason": ""}
STARTED = {"name": "db", "operation": "o1", "queued": False, "step": "prepare"}
STATUS = {"revocations": [], "revoked": [], "other_passwords": []}
OWN = {"operation": "o1", "step": "retire", "settled": True, "version": 2}


@pytest.mark.parametrize(
    ("changes", "tone", "text"),
    [
        ({}, "good", "arrived on 2 of 2 nodes"),
        ({"reached": 0, "total": 0}, "good", "no running task uses it yet"),
        ({"done": False, "reached": 1}, "warn", "on 1 of 2 nodes so far"),
        ({"done": False, "reached": 1, "nodes": 1, "nodes_reached": 0}, "warn", "(1 of 2 tasks)"),
        ({"done": False, "reached": 0, "total": 0}, "warn", "stored, but no node has it yet"),
        ({"reason": "n2 is down", "reached": 1}, "warn", "n2 is down"),
        ({"superseded_by": "r2"}, "bad", "superseded"),
        (
            {"state": "paused", "policy": {"canary": 1}, "targets": []},
            "bad",
            "`strongroom rollout resume r1`",
        ),
        ({"state": "paused", "name": "db", "rollback_version": 1}, "bad", "rollback db --to 1`"),
        ({"state": "rolled_back", "reason": "n1 failed"}, "bad", "was rolled back: n1 failed"),
        ({"state": "failed", "reason": "n1 failed"}, "bad", "ended as failed"),
        ({"state": "failed", "ended_as": "finished"}, "bad", "delivered, but failed"),
    ],
)
def test_progress_message_and_severity_reflect_the_state_of_the_rollout(
    changes: dict[str, object], tone: str, text: str
) -> None:
    rollout = ROLLOUT | changes
    one_task_per_node = {"nodes": rollout["total"], "nodes_reached": rollout["reached"]}
    line = describe_rollout(one_task_per_node | rollout)
    assert line.tone == tone
    assert text in line.text


@pytest.mark.parametrize(
    ("started", "rotation", "tone", "text"),
    [
        ({}, {}, "good", "version 2 is primary"),
        ({"queued": True}, {}, "warn", "the value is not replaced yet"),
        ({}, {"operation": "o2"}, "warn", "a later rotation followed"),
        ({}, {"settled": False, "error": "timeout"}, "warn", "last error: timeout"),
        ({}, {"step": "failed", "error": "refused"}, "bad", "the rotation failed: refused"),
    ],
)
def test_progress_message_and_severity_reflect_the_state_of_the_secret_rotation(
    started: dict[str, object], rotation: dict[str, object], tone: str, text: str
) -> None:
    (line,) = describe_rotation(STARTED | started, STATUS | {"rotation": OWN | rotation})
    assert line.tone == tone
    assert text in line.text


def test_rotation_progress_warns_if_revoking_the_previous_secret_version_fails() -> None:
    owed = {"version": 1, "state": "failing", "reason": "no connection"}
    last = describe_rotation(STARTED, STATUS | {"rotation": OWN, "revocations": [owed]})[-1]
    assert last == ("warn", "version 1 must still be revoked: no connection")
