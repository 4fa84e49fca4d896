"""Defines notices, and converts the sentences of earlier releases to codes.

When a task's files change, its programs might not use the new files at once. The agent explains why
in a *notice*: a list of codes, and a text with a sentence for each. Only the codes decide anything.

Releases up to 0.9.0 sent and stored only the text, and their managers match it, so the sentences
must not change. Only the functions at the end of this module recognise them. Source:
docs/design/internals.md#notifications.
"""

from collections.abc import Collection, Sequence
from typing import Final, NamedTuple

from strongroom.cluster.protocol.task_states import Failure, NoticeCode

COMMAND_RUNS: Final = "the on-change command has not ended yet"
SIGNAL_WAITS: Final = "a container does not handle its volume's signal yet"
RESTARTING: Final = "the program has not finished its restart"
RESTART_FAILED: Final = "the program failed after its restart"
UNPROVEN: Final = "the restarted program has run only for a short time"
"""The notice for a program that was just restarted, and has yet to prove that it is stable.

The program already has the current files, so this is no failure. The notice only makes a rollout
wait, in case the program crashes.
"""
NOT_RUN: Final = "no program has worked since one failed"
"""The notice for a service whose restart has failed, while nothing says that it still would.

For example, the program is stopped and its files were replaced. No rollout waits for this, but the
last good versions of the service's secrets stay.
"""
OLD_ENVIRONMENT: Final = "the old value is still in the environment of"
"""The prefix of the status text that lists programs with an old secret in their environment."""
RESTART_ADVICE: Final = "restart it, or use `exec --restart-on-change`"
"""The advice that an agent adds when a program has an old secret in its environment."""
NOT_RESTARTED: Final = "a container was not restarted"
"""An agent's status text for a container that was not restarted after its files changed.

The agent sends the reason separately, in its VolumeReport.
"""

NO_FILES: Final = "its files are not in place"
NO_HEALTH: Final = "its health check gave no answer"
UNHEALTHY: Final = "unhealthy"
NOT_ASKED: Final = "not asked: "
"""The prefix of a health report's detail when the node is not allowed to run the check."""

SENTENCES: Final = {
    NoticeCode.RESTART_FAILED: RESTART_FAILED,
    NoticeCode.RESTARTING: RESTARTING,
    NoticeCode.UNPROVEN: UNPROVEN,
    NoticeCode.NOT_RUN: NOT_RUN,
    NoticeCode.NOT_RESTARTED: NOT_RESTARTED,
    NoticeCode.SIGNAL_WAITS: SIGNAL_WAITS,
    NoticeCode.COMMAND_RUNS: COMMAND_RUNS,
}
"""The codes whose text is always the same. The others have a *detail*, such as a program's name."""
CODES: Final = {sentence: code for code, sentence in SENTENCES.items()}
FAILURE_SENTENCES: Final = {
    Failure.RESTART_FAILED: RESTART_FAILED,
    Failure.NO_FILES: NO_FILES,
    Failure.NO_HEALTH: NO_HEALTH,
    Failure.STILL_RESTARTING: RESTARTING,
}

UNDER_WAY: Final = frozenset(
    {NoticeCode.COMMAND_RUNS, NoticeCode.SIGNAL_WAITS, NoticeCode.RESTARTING}
)
_WITH_DETAIL: Final = frozenset({NoticeCode.OLD_ENVIRONMENT, NoticeCode.NOT_NOTIFIED})
FAILURES: Final = _WITH_DETAIL | {NoticeCode.RESTART_FAILED, NoticeCode.NOT_RESTARTED}
OUTSTANDING: Final = FAILURES | UNDER_WAY
"""The codes for which the agent has work left, or has failed at it."""

DETAIL_LENGTH: Final = 200
_SHORTEST_CUT: Final = 80
_SEPARATOR: Final = "; "
_KNOWN: Final = frozenset(NoticeCode)


class Notice(NamedTuple):
    """A notice, as managers store it."""

    codes: tuple[NoticeCode, ...] = ()
    detail: str = ""
    """What the codes do not say, for display. It may name programs."""

    def describe(self, wanted: Collection[NoticeCode]) -> str:
        """Return the text of those codes that are `wanted`, or "" if the notice has none."""
        codes = [code for code in self.codes if code in wanted]
        detail = "" if _WITH_DETAIL.isdisjoint(codes) else self.detail or "no reason is given"
        return join_notices(*(SENTENCES.get(code, "") for code in codes), detail)


def join_notices(*parts: str) -> str:
    """Join the non-empty `parts` with semicolons into one status text."""
    return _SEPARATOR.join(filter(None, parts))


def read_notice(text: str, codes: Sequence[str] = ()) -> Notice:
    """Return the notice with this `text`, limited in size. Without `codes`, the text gives them."""
    parts = [part for part in text.split(_SEPARATOR) if part]
    if parts and not codes and len(text) == DETAIL_LENGTH:  # an earlier manager may have cut it
        whole = [known for known in (*CODES, RESTART_ADVICE) if known.startswith(parts[-1])]
        parts[-1] = whole[0] if len(whole) == 1 else parts[-1]
    named = set(codes or map(_recognise, parts))
    if not named <= _KNOWN:
        named.add(NoticeCode.NOT_NOTIFIED)
    detail = _shorten([part for part in parts if part not in CODES])
    return Notice(tuple(code for code in NoticeCode if code in named), detail)


def _recognise(part: str) -> NoticeCode:
    if part.startswith(OLD_ENVIRONMENT) or part == RESTART_ADVICE:
        return NoticeCode.OLD_ENVIRONMENT
    return CODES.get(part, NoticeCode.NOT_NOTIFIED)


def _shorten(parts: list[str]) -> str:
    """Join `parts`, and cut the longest first: a list of programs must not displace the rest."""
    if (excess := len(join_notices(*parts)) - DETAIL_LENGTH) > 0:
        longest = max(parts, key=len)
        parts[parts.index(longest)] = longest[: max(len(longest) - excess, _SHORTEST_CUT)]
    return join_notices(*parts)[:DETAIL_LENGTH]


def tells_of_skipped_check(detail: str) -> bool:
    """Return whether the detail of an earlier release's health report says that no check ran."""
    return detail.startswith(NOT_ASKED)


def read_failure(error: str) -> Failure:
    """Return the code for the error of a rollout's task, where only that text is known."""
    for failure, sentence in FAILURE_SENTENCES.items():
        if error == sentence:
            return failure
    return Failure.UNHEALTHY if error.startswith(UNHEALTHY) else Failure.FILES_FAILED
