"""A notice means the same with codes, as an earlier release's text, and however long it is."""

import pytest

from strongroom.cluster.protocol import notices
from strongroom.cluster.protocol.notices import join_notices, read_failure, read_notice
from strongroom.cluster.protocol.task_states import Failure, NoticeCode

STALE = f"{notices.OLD_ENVIRONMENT} sh (process 7)"


@pytest.mark.parametrize(
    ("code", "text"),
    [
        *notices.SENTENCES.items(),
        (NoticeCode.OLD_ENVIRONMENT, join_notices(STALE, notices.RESTART_ADVICE)),
        (NoticeCode.NOT_NOTIFIED, "no program handles SIGHUP; the command timed out"),
    ],
)
def test_text_of_an_earlier_release_gives_the_same_notice_as_its_code(code, text):
    notice = read_notice(text)
    assert notice == read_notice(text, [code.value])
    assert notice.codes == (code,)
    assert notice.describe(set(NoticeCode)) == text


def test_codes_decide_whatever_the_text_says():
    assert read_notice(notices.RESTART_FAILED, ["unproven"]).codes == (NoticeCode.UNPROVEN,)


def test_unknown_code_counts_as_a_failed_notification():
    assert read_notice("", ["of_a_later_release"]).codes == (NoticeCode.NOT_NOTIFIED,)


def test_long_list_of_programs_displaces_no_other_part():
    others = (notices.RESTART_ADVICE, notices.NOT_RESTARTED, "no program handles SIGHUP")
    notice = read_notice(join_notices(STALE + ", sh (process 8)" * 40, *others))
    assert len(notice.codes) == 3
    assert len(notice.detail) == notices.DETAIL_LENGTH
    assert [part for part in others if part not in notice.describe(notices.FAILURES)] == []


@pytest.mark.parametrize("last", [notices.RESTART_ADVICE, notices.NOT_RESTARTED])
def test_sentence_that_an_earlier_manager_has_cut_is_recognised(last):
    text = join_notices(STALE.ljust(180, "x"), last)
    assert read_notice(text[:200]).codes == read_notice(text).codes


@pytest.mark.parametrize(
    ("error", "failure"),
    [
        (notices.RESTART_FAILED, Failure.RESTART_FAILED),
        (notices.RESTARTING, Failure.STILL_RESTARTING),
        ("unhealthy: exit status 3", Failure.UNHEALTHY),
        ("no room", Failure.FILES_FAILED),
    ],
)
def test_stored_error_of_a_rollouts_task_gets_its_code(error, failure):
    assert read_failure(error) is failure
