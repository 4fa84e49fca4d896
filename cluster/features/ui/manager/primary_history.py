"""Reconstructs when each version of a secret was primary, without reading the audit log.

A *turn* is an unbroken period in which one version is primary. A secret's turns are numbered from
1. The store has no list of turns, so they are inferred from these facts:

- A version's first turn begins when the version is created.
- A version stores the number of its last turn in `left_turn`.
- A rollback retires the replaced version at once, so `retire_at` gives the time of the rollback.
- Each recent rollout records when it began and which version it delivered.

Repeated rollbacks overwrite some of these facts. A gap in the turn numbers then shows that a turn
is missing. The primary version is reported as unknown for the period around such a gap.
"""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import groupby, pairwise
from typing import NamedTuple

from strongroom.cluster.control.operations.secrets import SECRETS
from strongroom.cluster.control.policy import Action, Principal
from strongroom.cluster.control.requests import Requests
from strongroom.cluster.control.rules.recovery.restored import may_lack_receipts
from strongroom.cluster.control.rules.secrets.versions import MAX_DESTROYED_VERSIONS
from strongroom.cluster.host.system import iso_time
from strongroom.cluster.protocol.api.timeline import PrimaryHistory
from strongroom.cluster.store.records.cluster import CLUSTER_ID
from strongroom.cluster.store.records.secrets import SecretRecord, SecretVersion


class Change(NamedTuple):
    """A point in a secret's history: at the time `at`, `version` became primary.

    `turn` is the sequence number of this change, starting at 1. An unknown field is None.
    """

    at: float
    version: int | None
    turn: int | None = None


@dataclass(frozen=True, slots=True)
class HistoryReader:
    """Reports when each version of a secret was primary, after checking the operator's rights."""

    requests: Requests

    def read(self, principal: Principal, name: str) -> PrimaryHistory:
        """Return the periods in which each version was primary. Raises SecretNotFound."""
        view = self.requests.store.view
        self.requests.check(principal, Action.SECRET_INSPECT, SECRETS.resource(view, name))
        secret = SECRETS.get(view, name).record
        rollouts = (stored.record for stored in view.rollouts.intact())
        recent = [Change(r.started_at, r.version) for r in rollouts if r.secret_id == secret.id]
        changes, restored_at = derive_history(secret, recent), None
        if may_lack_receipts(view, secret.created_at):
            restored_at = view.cluster[CLUSTER_ID].record.incarnation_counter
            changes = _with_restore(changes, restored_at)
        starts = (next(same) for _, same in groupby(changes, lambda change: change.version))
        return {
            "periods": [{"since": iso_time(s.at), "version": s.version} for s in starts],
            "restored_at": iso_time(restored_at),
        }


def derive_history(secret: SecretRecord, rollouts: Iterable[Change]) -> list[Change]:
    """Work out when each version of `secret` became primary. The oldest change comes first.

    `rollouts` holds the changes that are already known from the secret's recent rollouts.
    """
    turns = _Turns(secret)
    by_time = {change.at: change for change in rollouts}
    for change in (*turns.list_rollbacks(), *turns.list_creations()):
        version = change.version or by_time.get(change.at, change).version
        by_time[change.at] = change._replace(version=version)
    found = [by_time[at] for at in sorted(by_time)]
    numbered = [(index, change.turn) for index, change in enumerate(found) if change.turn]
    complete: set[int] = set()
    for (start, first), (end, last) in pairwise([*numbered, (len(found), turns.present + 1)]):
        if end - start == last - first:
            complete.update(range(start, end))
    history = [Change(secret.created_at, None)] if secret.created_at < found[0].at else []
    for index, change in enumerate(found):
        history.append(change)
        is_present = change is found[-1] and change.at >= secret.updated_at
        if index not in complete and not is_present:
            history.append(Change(change.at, None))
    # Every change sets `updated_at`, so there was none after it.
    return [*history, Change(max(secret.updated_at, found[-1].at), secret.primary.number)]


def _with_restore(changes: Sequence[Change], restored_at: float) -> list[Change]:
    """Return a secret's history (`changes`), with an unknown period before a restore.

    A restore loses all rotations made since the backup. The primary version is therefore unknown
    from the last change in the backup until `restored_at`.
    """
    before = [change for change in changes if change.at <= restored_at]
    gap = Change(before[-1].at, None), Change(restored_at, before[-1].version)
    return [*before, *gap, *changes[len(before) :]]


class _Turns:
    """Infers the order in which a secret's versions were primary, including rollbacks.

    Each unbroken period with the same primary version is called a turn. Turns are numbered from 1.
    """

    def __init__(self, secret: SecretRecord) -> None:
        self.present = 1 + max(version.left_turn for version in secret.versions)
        primary = secret.primary
        # The version of a rotation that failed early is listed, but was never primary.
        self._versions = [v for v in secret.versions if v.left_turn or v is primary]
        self._by_last_turn = {self._last(version): version for version in self._versions}
        destroyed = [version.left_turn for version in secret.versions if version.destroyed]
        self._forgotten_before = min(destroyed) if len(destroyed) >= MAX_DESTROYED_VERSIONS else 0
        self._first = self._find_first_turns()

    def list_creations(self) -> Iterator[Change]:
        """Yield a `Change` for the moment at which each secret version first became primary."""
        for version, turns in zip(self._versions, self._first, strict=True):
            yield Change(version.created_at, version.number, turns[0] if len(turns) == 1 else None)

    def list_rollbacks(self) -> Iterator[Change]:
        """Yield a `Change` for each rollback of the secret whose time can still be inferred."""
        for left in self._versions:
            turn = left.left_turn + 1
            may_be_first = turn <= self._forgotten_before or any(turn in t for t in self._first)
            if left.retire_at is not None and not may_be_first:
                yield Change(left.retire_at, self._find_owner(turn), turn)

    def _last(self, version: SecretVersion) -> int:
        return version.left_turn or self.present

    def _find_owner(self, turn: int) -> int | None:
        """Return which version was primary during `turn`, a turn that began with a rollback.

        Returns None if the version cannot be determined.
        """
        if turn in self._by_last_turn:
            return self._by_last_turn[turn].number
        possible = [
            version.number
            for version, first in zip(self._versions, self._first, strict=True)
            if min(first, default=0) < turn < self._last(version) - 1
        ]
        return possible[0] if len(possible) == 1 else None

    def _find_first_turns(self) -> list[list[int]]:
        """Work out in which turn each version first became primary.

        The evidence can be ambiguous, so the result has a sorted list of possible turns for each
        version.
        """
        found: list[list[int]] = []
        previous = [0]
        for index in range(len(self._versions)):
            earliest = min(previous, default=0)
            older = self._versions[: max(index - 1, 0)]
            can_roll_back = any(self._last(version) > earliest for version in older)
            if len(previous) == 1 and earliest >= self._forgotten_before and not can_roll_back:
                previous = [earliest + 1]
            else:
                previous = [turn for turn in self._list_candidates(index) if turn > earliest]
            found.append(previous)
        for later, earlier in pairwise(reversed(found)):
            latest = max(later, default=0)
            earlier[:] = [turn for turn in earlier if turn < latest]
        return found

    def _list_candidates(self, index: int) -> list[int]:
        """Return the turns in which `self._versions[index]` might first have become primary.

        The store records only a version's last turn. Usually that is also its first turn. However,
        a version that was brought back by a rollback must have had an earlier turn.
        """
        version = self._versions[index]
        last = self._last(version)
        replaced = self._by_last_turn.get(last - 1)
        if replaced is not None and replaced.retire_at in {None, version.created_at}:
            return [last]  # not begun by a rollback
        # The one assumption: of the versions that are older than a forgotten turn, fewer than
        # half a full list were rolled back to after it.
        start = 1 if index < MAX_DESTROYED_VERSIONS // 2 else max(self._forgotten_before, 1)
        for other in self._versions[:index]:
            if other.retire_at is not None and other.retire_at < version.created_at:
                start = max(start, other.left_turn)
        return [*(turn for turn in range(start, last - 1) if turn not in self._by_last_turn), last]
