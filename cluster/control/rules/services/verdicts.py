"""Judges how a task is doing. Pure.

A task can go wrong in many places: its node, its files, the notification or restart of its program,
its health check and its certificate. If each view picked from these by itself, `service ls` could
count a task as working while `status` reports its crash. So `judge` reads them all, and the lists,
`status`, the web page, the metrics, rollouts and waiting commands only present its `Verdict`.
Rules that protect a version or blame a change ask `secrets.conditions`.

Source: docs/how-to/services.md#did-the-change-work.
"""

from collections.abc import Iterator
from typing import Final, NamedTuple

from strongroom.cluster.control.rules.secrets.conditions import find_doubt
from strongroom.cluster.protocol import notices
from strongroom.cluster.protocol.finding_codes import Code
from strongroom.cluster.protocol.task_states import Doubt, NoticeCode, State
from strongroom.cluster.store.records.members import UNRESPONSIVE, NodeState
from strongroom.cluster.store.records.services import Health, TaskRecord, TaskStatusRecord
from strongroom.cluster.store.view import View

_FAILURES: Final = (Code.SERVICE_FAILING, Code.PROGRAM_OUTDATED, Code.NOTIFICATION_FAILED)
_NO_REPORT: Final = TaskStatusRecord(id="", spec_number=0, at=0.0)


class Problem(NamedTuple):
    """One thing that is wrong with a task. Its texts may name the service's secrets."""

    state: State
    code: Code
    text: str
    """The description in `status`."""
    error: str
    """The description in the task's field `error`; empty if another field shows the problem."""


class Verdict(NamedTuple):
    """How a task is doing."""

    state: State
    problems: tuple[Problem, ...]
    """What its agent last reported as wrong, the worst first."""
    health: str
    """`healthy`, `unhealthy` or `unknown`; empty without a health check."""
    doubt: Doubt | None

    def describe(self, *codes: Code) -> str:
        """Return the text of the worst problem that has one of `codes`, or ""."""
        return next((problem.text for problem in self.problems if problem.code in codes), "")

    @property
    def failure(self) -> str:
        """Why the task does not work, by its agent's last report, or ""."""
        return self.describe(*_FAILURES) if self.problems else ""


def judge(
    status: TaskStatusRecord | None,
    check: Health | None,
    node: NodeState = NodeState.READY,
    *,
    withheld: str = "",
    is_behind: bool = False,
    is_hung: bool = False,
) -> Verdict:
    """Return the verdict on a task, given its agent's last report and its service's check.

    `withheld` says why the managers refuse to deliver its files. `is_behind` says that newer files
    are on their way. `is_hung` says that its agent does not acknowledge them.
    """
    report = status or _NO_REPORT
    # Nobody runs the check of a node that is down, so its last result says nothing.
    passes = None if node is NodeState.DOWN else report.healthy
    problems = tuple(_find_problems(report, withheld, fails_check=passes is False))
    doubt = find_doubt(report.notice_codes, check, passes)
    if check is None:
        health = ""
    elif passes is None or report.is_check_skipped:
        health = "unknown"
    else:
        health = "healthy" if passes else "unhealthy"

    if node is not NodeState.READY:
        state = State.NODE_DOWN if node is NodeState.DOWN else State.NODE_UNKNOWN
    elif problems:
        state = problems[0].state
    elif is_hung:
        state = State.NODE_UNRESPONSIVE
    elif status is None or is_behind:
        state = State.WAITS_FOR_FILES
    elif doubt is Doubt.RESTARTING:
        state = State.STARTING
    else:
        state = State.HEALTHY if health == "healthy" else State.FILES_IN_PLACE
    return Verdict(state, problems, health, doubt)


def _find_problems(
    status: TaskStatusRecord, withheld: str, *, fails_check: bool
) -> Iterator[Problem]:
    if error := withheld or status.error:
        yield Problem(State.FILES_FAILED, Code.SERVICE_FAILING, error, error)
    if (status.notice_codes or status.volumes) and (problem := _find_program_problem(status)):
        yield problem
    if fails_check:
        text = ": ".join(filter(None, (notices.UNHEALTHY, status.health_detail)))
        yield Problem(State.UNHEALTHY, Code.SERVICE_FAILING, text, "")
    if status.warning:
        yield Problem(State.LACKS_ROOM, Code.TMPFS_TOO_SMALL, status.warning, status.warning)
    if status.certificate_invalid:
        text = "by the node's clock, it has expired or is not valid yet"
        yield Problem(State.CERTIFICATE_INVALID, Code.CERTIFICATE_INVALID, text, "")
    if status.notice_codes and find_doubt(status.notice_codes, None, None) is Doubt.NOT_RUN:
        yield Problem(State.NOT_RUN, Code.PROGRAM_NOT_RUN, notices.NOT_RUN, "")


def _find_program_problem(status: TaskStatusRecord) -> Problem | None:
    """Return why a task's programs or containers do not run with its current files, if so."""
    codes = notices.FAILURES.intersection(status.notice_codes)
    failure = status.notice.describe(codes)
    state = State.RESTART_FAILED if NoticeCode.RESTART_FAILED in codes else State.NOT_NOTIFIED
    if codes & {NoticeCode.RESTART_FAILED, NoticeCode.OLD_ENVIRONMENT}:
        return Problem(state, Code.PROGRAM_OUTDATED, failure, failure)
    # If a container was not restarted, its volume has the more specific message.
    if NoticeCode.NOT_NOTIFIED in codes:
        texts = f"on-change failed: {failure}", f"not notified of its files: {failure}"
        return Problem(state, Code.NOTIFICATION_FAILED, *texts)
    errors = [f"volume {volume.name}: {volume.error}" for volume in status.volumes if volume.error]
    return (
        Problem(state, Code.NOTIFICATION_FAILED, "; ".join(errors), errors[0]) if errors else None
    )


def judge_task(
    view: View, task: TaskRecord, *, withheld: str = "", is_behind: bool = False
) -> Verdict:
    """Look up a task's records, and `judge` it. A damaged record counts as missing."""
    status = view.task_statuses.get_intact(task.id)
    service = view.services.get_intact(task.service_id)
    presence = view.node_statuses.get_intact(task.node_id)
    return judge(
        status.record if status else None,
        service.record.spec.health if service else None,
        presence.record.state if presence else NodeState.UNKNOWN,
        withheld=withheld,
        is_behind=is_behind,
        is_hung=presence is not None and presence.record.shown_state == UNRESPONSIVE,
    )


def list_troubled(view: View) -> Iterator[tuple[TaskRecord, Verdict]]:
    """Yield each task whose agent has reported a problem, with its verdict."""
    for stored in view.task_statuses.intact():
        status = stored.record
        # Most tasks have no problem, and are not worth the look-ups.
        has_problem = any(_find_problems(status, "", fails_check=status.healthy is False))
        if has_problem and (task := view.tasks.get_intact(status.id)):
            yield task.record, judge_task(view, task.record)
