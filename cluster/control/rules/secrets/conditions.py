"""Says whether a task works, fails, or holds an old version. Pure.

Every rule that protects a version or blames a change asks `find_condition`, so that they agree.
`services.verdicts` adds what people need to see.
"""

from enum import StrEnum, auto
from typing import Final, NamedTuple

from strongroom.cluster.protocol.holders import MAX_HELD, UNKNOWN_VERSION
from strongroom.cluster.protocol.task_states import Doubt, NoticeCode
from strongroom.cluster.store.records.services import Health, HeldVersion, TaskStatusRecord


class Holding(StrEnum):
    """Why a task's programs may still use a version that its files have replaced, or should."""

    FILES_FAILED = auto()
    RESTARTING = auto()
    NOT_RESTARTED = auto()
    """A container runs with the old files, because its restart has failed."""
    ENVIRONMENT = auto()
    """A program, job or container has the value that it started with, as in a variable."""
    NOT_NOTIFIED = auto()
    """A signal or an on-change command is under way, or has failed."""
    NODE_DOWN = auto()
    MOVED = auto()
    """The task has moved while its node was down, and its program still runs there."""
    PINNED = auto()
    """This and the two before it are known without an agent's report (see `rotations.holders`)."""


_HOLDINGS: Final = {
    NoticeCode.RESTARTING: Holding.RESTARTING,
    NoticeCode.NOT_RESTARTED: Holding.NOT_RESTARTED,
    NoticeCode.OLD_ENVIRONMENT: Holding.ENVIRONMENT,
    NoticeCode.COMMAND_RUNS: Holding.NOT_NOTIFIED,
    NoticeCode.SIGNAL_WAITS: Holding.NOT_NOTIFIED,
    NoticeCode.NOT_NOTIFIED: Holding.NOT_NOTIFIED,
}


class Condition(NamedTuple):
    """Whether a task works, fails, or holds an old version.

    While a restart or a check is pending, it neither works nor fails. In each case, one of its
    programs may also hold an old version.
    """

    works: bool
    fails: bool
    """Whether its check fails, or its program has crashed and not worked since."""
    has_crashed: bool
    """Whether a restart with its present files has failed."""
    holds_old: frozenset[Holding]
    held: tuple[HeldVersion, ...]
    """The old versions that the agent knows by number."""

    def find_holding(self, secret_id: str, number: int) -> tuple[Holding, str] | None:
        """Return why programs may still use a version that the files no longer contain, or None.

        The second item names the programs, if they are known. A reason for which the agent names no
        version counts for every version.
        """
        programs = [
            entry.programs
            for entry in self.held
            if entry.secret_id == secret_id and entry.version in {number, UNKNOWN_VERSION}
        ]
        reasons = self.holds_old - {Holding.FILES_FAILED}
        if not programs and 0 < len(self.held) < MAX_HELD:
            reasons -= {Holding.ENVIRONMENT, Holding.NOT_RESTARTED}
        return next(((why, ", ".join(programs)) for why in Holding if why in reasons), None)


def find_condition(status: TaskStatusRecord, check: Health | None = None) -> Condition:
    """Return a task's condition by its agent's last report. Only `works` depends on `check`."""
    codes = status.notice_codes
    has_crashed = NoticeCode.RESTART_FAILED in codes
    fails = has_crashed or NoticeCode.NOT_RUN in codes or status.healthy is False
    works = not fails and find_doubt(codes, check, status.healthy) is None
    holds_old = {_HOLDINGS[code] for code in codes if code in _HOLDINGS}
    if status.error:
        holds_old.add(Holding.FILES_FAILED)
    if status.held:
        holds_old.add(Holding.ENVIRONMENT)
    return Condition(works, fails, has_crashed, frozenset(holds_old), status.held)


def find_doubt(
    codes: tuple[NoticeCode, ...], check: Health | None, passes: bool | None
) -> Doubt | None:
    """Return why a task's program is not known to work, given its notice and its check's result."""
    if NoticeCode.RESTART_FAILED in codes:
        return Doubt.RESTART_FAILED
    if NoticeCode.RESTARTING in codes:
        return Doubt.RESTARTING
    # A process check passes from a program's first moment, so only the other checks are proof.
    is_proven = check is not None and not check.process and passes
    if NoticeCode.UNPROVEN in codes and not is_proven:
        return Doubt.UNPROVEN
    if check is None or passes:
        return Doubt.NOT_RUN if NoticeCode.NOT_RUN in codes and not is_proven else None
    return Doubt.CHECK_PENDING if passes is None else Doubt.CHECK_FAILED
