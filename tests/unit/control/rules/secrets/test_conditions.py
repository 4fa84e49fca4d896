"""One function says whether a task works, fails, or holds an old version."""

import pytest

from strongroom.cluster.control.rules.secrets.conditions import Holding, find_condition
from strongroom.cluster.protocol.task_states import NoticeCode
from strongroom.cluster.store.records.services import TaskStatusRecord

CONDITIONS = {
    NoticeCode.RESTART_FAILED: ("fails", None),
    NoticeCode.NOT_RUN: ("fails", None),
    NoticeCode.UNPROVEN: ("", None),
    NoticeCode.RESTARTING: ("", Holding.RESTARTING),
    NoticeCode.NOT_RESTARTED: ("works", Holding.NOT_RESTARTED),
    NoticeCode.OLD_ENVIRONMENT: ("works", Holding.ENVIRONMENT),
    NoticeCode.SIGNAL_WAITS: ("works", Holding.NOT_NOTIFIED),
    NoticeCode.COMMAND_RUNS: ("works", Holding.NOT_NOTIFIED),
    NoticeCode.NOT_NOTIFIED: ("works", Holding.NOT_NOTIFIED),
}


def judge(**report):
    return find_condition(TaskStatusRecord(id="task", spec_number=1, at=0.0, **report))


@pytest.mark.parametrize("code", NoticeCode)
def test_each_code_of_a_notice_has_its_condition(code):
    outcome, holding = CONDITIONS[code]
    condition = judge(notice_codes=(code,))
    assert (condition.works, condition.fails) == (outcome == "works", outcome == "fails")
    assert condition.holds_old == {holding} - {None}


def test_failing_task_can_also_hold_an_old_version():
    condition = judge(healthy=False, error="no room")
    assert condition.fails
    assert condition.holds_old == {Holding.FILES_FAILED}
