"""The page shown after a form is submitted, which tracks the change's rollout to the nodes."""

from typing import Final, NamedTuple

from strongroom.cluster.client import cautions, rollout_report, rotation_report
from strongroom.cluster.features.ui import lost_files
from strongroom.cluster.features.ui.client import PageClient
from strongroom.cluster.features.ui.forms.form import Outcome
from strongroom.cluster.protocol.api import rotations
from strongroom.cluster.protocol.api.exposure import show_node_exposure
from strongroom.cluster.protocol.api.rollouts import RolloutProgress, inspect_rollout
from strongroom.cluster.protocol.api.services import list_tasks
from strongroom.cluster.protocol.notices import RESTART_FAILED
from strongroom.cluster.protocol.rotation_steps import describe_step
from strongroom.cluster.protocol.task_states import Doubt

ROWS: Final = 50


class Line(NamedTuple):
    """One status message on the page that shows the progress of a submitted change."""

    tone: str
    """The message's style: `good` (success), `bad` (failure) or `warn` (pending or notable)."""
    text: str


def progress_of(client: PageClient, outcome: Outcome) -> dict[str, object]:
    """Fetch the progress of a submitted change, as template variables for forms/done.html."""
    lines = [Line("bad", outcome.failure)] if outcome.failure else []
    shown: dict[str, object] = {"lines": lines}
    rollout_id = outcome.rollout
    if outcome.service:
        shown["lost_on"] = lost_files.fetch_holders(client, service=outcome.service)
    elif outcome.removed_from:
        shown["lost_on"] = lost_files.fetch_holders(client, secret=outcome.secret)
    if outcome.eviction is not None:
        exposure = client.send(show_node_exposure(outcome.eviction["id"], max_bytes=0))
        wipe = cautions.describe_wipe(exposure)
        lines.append(Line("good", "the node gets no more secrets and cannot reconnect"))
        lines.append(Line("good" if cautions.has_wiped(exposure) else "warn", wipe))
        shown["exposure"] = exposure
    if outcome.rotation is not None:
        requested = outcome.rotation.get("requested_operation") or ""
        status = client.send(rotations.inspect_rotation(outcome.secret, operation=requested))
        lines += describe_rotation(outcome.rotation, status)
        own = rotation_report.own_rotation(status, outcome.rotation)
        rollout_id = own.get("rollout") if own else None
    if rollout_id is not None:
        rollout = client.send(inspect_rollout(rollout_id))
        # A node confirms a change also while it retains a file, which not every role can see.
        may_retain = outcome.service and (shown["lost_on"] or not client.sees_all)
        reached = "the new settings are on" if may_retain else outcome.reached
        lines.insert(0, describe_rollout(rollout, reached))
        waiting = rollout.get("waiting")
        if outcome.service and not waiting:  # it has finished
            waiting = client.send(list_tasks(outcome.service)).get("waiting")
        if waiting:
            lines.append(Line("warn", waiting))
        targets = sorted(
            rollout["targets"], key=lambda target: (not target["error"], bool(target["at"]))
        )
        shown |= {"rollout": rollout, "targets": targets[:ROWS]}
    return shown


def describe_rollout(rollout: RolloutProgress, reached: str = "arrived on") -> Line:
    """Return a status message for a rollout, such as "arrived on 2 of 3 nodes so far".

    `reached` replaces the words "arrived on". For a paused rollout, the message says how to
    continue, unless a program failed after the delivery.
    """
    total, nodes = rollout["total"], rollout_report.describe_reach(rollout)
    state, reason = rollout.get("state", "finished"), rollout_report.describe_reason(rollout)
    if not rollout["done"]:
        so_far = f"{reached} {nodes} so far"
        return Line("warn", so_far if total else "stored, but no node has it yet")
    if rollout.get("superseded_by"):
        return Line("bad", "a newer change superseded this one before it was on every node")
    if state == "paused":
        resume = f"continue it with `strongroom rollout resume {rollout['id']}`"
        back = f", or roll it back with `strongroom rollout rollback {rollout['id']}`"
        back = back if rollout_report.is_way_back_safe(rollout) else ""
        if failure := rollout_report.describe_failed_program(rollout):
            return Line("bad", f"the change is delivered, but failed: {failure}")
        pause = rollout_report.describe_pause(rollout, reason)
        return Line("bad", f"the rollout is paused {pause}; {resume}{back}")
    if rollout.get("ended_as") == "finished":
        return Line("bad", f"the change is delivered, but failed: {reason}")
    if state != "finished":
        ended = "was rolled back" if state == "rolled_back" else f"ended as {state} on {nodes}"
        return Line("bad", f"the rollout {ended}: {reason}")
    return _describe_finished(rollout, f"{reached} {nodes}")


def _describe_finished(rollout: RolloutProgress, arrival: str) -> Line:
    doubts = rollout.get("doubts", [])
    if crashed := rollout_report.name_tasks(doubts, Doubt.RESTART_FAILED):
        return Line("bad", f"the change is delivered, but failed: {crashed}: {RESTART_FAILED}")
    if reason := rollout_report.describe_reason(rollout):
        return Line("warn", f"{arrival}; {reason}; these follow when they reconnect")
    outstanding = rollout_report.list_not_notified(rollout)
    if warnings := outstanding or rollout_report.list_doubts(doubts, awaits_checks=False):
        return Line("warn", "; ".join([arrival, *warnings]))
    return Line("good", arrival if rollout["total"] else rollout_report.describe_no_tasks(rollout))


def describe_rotation(
    started: rotations.RotationStarted, status: rotations.RotationStatus
) -> list[Line]:
    """Return status messages for a rotation in which a manager generates the new value.

    `started` is the response to the rotation request, and `status` shows the progress since then.

    Once the rotation has finished, the messages also say whether the old versions were revoked.
    """
    see = f"see `strongroom secret rotation {started['name']}`"
    rotation = rotation_report.own_rotation(status, started)
    if rotation is None:
        if rotation_report.is_still_queued(status, started):
            queue = rotation_report.describe_queue(started["name"], started)
            return [Line("warn", f"the value is not replaced yet: the rotation is queued {queue}")]
        return [Line("warn", f"the result is not known, because a later rotation followed; {see}")]
    error = rotation.get("error")
    if rotation["step"] == "failed":
        return [Line("bad", f"the rotation failed: {error}; {see}")]
    if not rotation["settled"]:
        why = f"; last error: {error}; {see}" if error else ""
        return [Line("warn", f"the rotation is {describe_step(rotation['step'])}{why}")]
    since = str(started.get("requested_at") or rotation.get("started_at"))
    revoked = rotation_report.revoked_since(status, since)
    result = rotation_report.describe_result("is primary", status, rotation, revoked)
    remains = rotation_report.describe_remains(status, rotation, revoked)
    return [*(Line("good", text) for text in result), *(Line("warn", text) for text in remains)]
