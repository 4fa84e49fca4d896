"""Periodically compares the operators who signed on by LDAP with their directory entries.

If a person's groups have changed, the operator gets the new groups and the matching role. The
operator loses all certificates in these cases:

- The account is disabled, expired or inactive.
- The person is in none of the required groups.
- The person's entry is gone.

A missing entry might only be hidden from the cluster. So it counts as gone only with proof (see
`Reader.proves_person_gone`). For example, either of these is enough:

- Other people in the same organisational unit are still visible.
- The person was in at least one group, and has provably left each of those groups.

In doubt, the operator retains access, and `strongroom status` warns. This applies after an error,
and if the account's state or password policy cannot be read. Likewise, the operator retains a group
if the membership may just be hidden.

The check never deletes an operator, so a person whose account is re-enabled can just sign on again.
Operators with expired certificates are checked too, since they may still have an open API stream.
Source: docs/how-to/sign-on.md#changes-in-the-directory.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final

from msgspec.structs import replace

from strongroom.cluster.control.duties import reconcile_loop
from strongroom.cluster.control.policy import Action, Resource
from strongroom.cluster.control.rules.identity import token_creators
from strongroom.cluster.features.sign_on.admission import choose_role, has_required_group
from strongroom.cluster.features.sign_on.ldap.failures import list_expired
from strongroom.cluster.features.sign_on.ldap.findings import list_some
from strongroom.cluster.features.sign_on.ldap.groups import add_spellings, collect_spellings
from strongroom.cluster.features.sign_on.ldap.names import normalise_dn, parent_of
from strongroom.cluster.features.sign_on.ldap.reader import Reader, Servers
from strongroom.cluster.features.sign_on.ldap.review import review_settings
from strongroom.cluster.features.sign_on.ldap.searches import SearchFailed
from strongroom.cluster.features.sign_on.ldap.settings import ISSUER
from strongroom.cluster.protocol.errors import Unavailable
from strongroom.cluster.store.records.cluster import SIGN_ON_ID, SignOnRecord
from strongroom.cluster.store.records.directory import Directory
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.records.members import OperatorRecord, OperatorRole
from strongroom.cluster.store.steps import Replace, Require, Write
from strongroom.cluster.store.view import View

CHECK_S: Final = 60.0
"""The interval between checks of all operators against the LDAP directory.

A change to a team or to the sign-on settings triggers the next check early.
"""
DEBOUNCE_S: Final = 1.0
PEOPLE_PER_CONNECTION: Final = 50
MAX_DOUBTS: Final = 10
_MAX_DETAIL: Final = 1_000


@dataclass(frozen=True, slots=True)
class Verdict:
    """The result of looking up one operator in the directory."""

    entry: str = ""
    """The normalised DN of the operator's LDAP entry, or empty if the lookup was inconclusive."""
    groups: frozenset[str] = frozenset()
    why_ended: str = ""
    doubt: str = ""
    state_doubt: str = ""
    """A warning if the check could not tell whether the account is still enabled, or "".

    This doubt does not prevent the person from logging in.
    """


async def judge(reader: Reader, operator: OperatorRecord) -> Verdict:
    """Look up an operator's account state and groups in the directory. Raises ServerFailed."""
    if operator.person is None or operator.claim is None:
        return Verdict()
    account, last_seen = (
        await reader.fetch_by_subject(operator.person.subject),
        operator.claim.entry,
    )
    known = frozenset(filter(None, map(normalise_dn, operator.groups)))
    if account is None:
        if await reader.proves_person_gone(last_seen, known):
            return Verdict(last_seen, why_ended="the entry is gone, or the settings exclude it")
        return Verdict(doubt=f"the reader sees nobody in {parent_of(last_seen)}")
    end = await reader.states.fetch_end(account.entry)
    if end.reason:
        return Verdict(account.normal_dn, why_ended=end.reason)
    groups = await reader.fetch_groups(account)
    lost = sorted(known - groups)
    unproven = [group for group in lost if not await reader.proves_group_left(group)]
    if not unproven:
        return Verdict(account.normal_dn, groups, state_doubt=end.doubt)
    groups = await reader.fetch_groups(account, unproven)
    doubt = f"the reader sees no members of groups in {parent_of(unproven[0])}"
    return Verdict(account.normal_dn, groups, doubt=doubt)


def apply_verdict(
    sign_on: SignOnRecord,
    operator: OperatorRecord,
    verdict: Verdict,
    spellings: Mapping[str, str | None],
) -> OperatorRecord:
    """Return a copy of `operator`, updated with `verdict`, the result of an LDAP lookup.

    If the person may still sign on, the copy has their current groups and role. If not, it has no
    valid certificates. An inconclusive lookup changes nothing.

    `spellings` maps each group name that a team uses to the group's normalised DN.
    """
    if not verdict.entry or operator.claim is None:
        return operator
    why_ended = verdict.why_ended
    if not why_ended and not has_required_group(sign_on, verdict.groups):
        why_ended = "in none of the required groups"
    operator = replace(
        operator, claim=replace(operator.claim, entry=verdict.entry, why_ended=why_ended)
    )
    if why_ended:
        demoted = token_creators.with_role(operator, OperatorRole.MEMBER)
        return replace(demoted, groups=(), serials=(), enrolment=None)
    operator = token_creators.with_role(operator, choose_role(sign_on, verdict.groups))
    return replace(operator, groups=add_spellings(verdict.groups, spellings))


class DirectoryDuty:
    """Checks the operators against the directory, and removes old counts of failed logins."""

    def __init__(self, holder: reconcile_loop.DutyHolder) -> None:
        self._holder = holder
        self._servers: Servers | None = None

    async def run(self) -> None:
        """Check the operators against the LDAP directory periodically, until cancelled."""
        concerns = reconcile_loop.changes_of(Kind.SIGN_ON, Kind.TEAM)
        await reconcile_loop.ReconcileLoop(self._holder.store.view, concerns, self.check).run()

    async def check(self) -> reconcile_loop.Pause:
        """Check all operators against LDAP once, and return the delay until the next check."""
        store = self._holder.store
        stored = store.view.sign_on.get(SIGN_ON_ID)
        if stored is not None and (directory := stored.record.directory) is not None:
            sign_on = stored.record
            self._servers = Servers.of(directory, sign_on.authorities, self._servers)
            try:
                doubts, warnings = await self._check_everybody(sign_on, self._servers)
                checked = replace(directory.settings, doubts=doubts, warnings=warnings)
            except _DirectoryFailed as error:
                checked = replace(directory.settings, failure=str(error))
            await store.update(partial(self._write_result, sign_on, checked))
        while list_expired(store.view, self._holder.clock.now_s()):
            await store.update(self._write_sweep)
        return reconcile_loop.Pause(CHECK_S, DEBOUNCE_S)

    async def _check_everybody(
        self, sign_on: SignOnRecord, servers: Servers
    ) -> tuple[tuple[str, ...], tuple[str, ...]]:
        """Look up each signed-on operator in the LDAP directory, and update their record.

        Returns the inconclusive lookups, and the warnings about the LDAP settings.
        """
        store = self._holder.store
        people = list_signed_on(store.view)
        people.sort(key=lambda operator: -operator.not_after)  # valid certificates first
        doubted: dict[str, list[str]] = {}
        # Also without people, so that `status` reports a directory that nobody can sign on at.
        for start in range(0, max(len(people), 1), PEOPLE_PER_CONNECTION):
            batch = people[start : start + PEOPLE_PER_CONNECTION]
            try:
                verdicts = await servers.read(
                    self._holder.clock.now_s(), partial(_judge_all, batch)
                )
            except Unavailable as error:
                raise _DirectoryFailed(error.message) from None
            spellings = collect_spellings(store.view)
            for operator, verdict in zip(batch, verdicts, strict=True):
                await store.update(
                    partial(self._write_verdict, sign_on, operator, verdict, spellings)
                )
                if doubt := verdict.doubt or verdict.state_doubt:
                    doubted.setdefault(doubt, []).append(operator.id)
        doubts = (f"{list_some(sorted(names))}: {doubt}" for doubt, names in doubted.items())
        now_s = self._holder.clock.now_s()
        warnings = await review_settings(servers, sign_on, store.view, people, now_s)
        return tuple(sorted(doubts)[:MAX_DOUBTS]), tuple(warnings)

    def _write_verdict(
        self,
        sign_on: SignOnRecord,
        judged: OperatorRecord,
        verdict: Verdict,
        spellings: Mapping[str, str | None],
        view: View,
    ) -> Write | None:
        settings, stored = view.sign_on.get(SIGN_ON_ID), view.operators.get(judged.id)
        if settings is None or settings.record != sign_on:
            return None
        # A login since the verdict has read the directory later.
        if stored is None or stored.record.serials != judged.serials:
            return None
        after = apply_verdict(sign_on, stored.record, verdict, spellings)
        if after == stored.record:
            return None
        return self._holder.write(
            (Replace(stored, after), Require(settings)),
            Action.OPERATOR_CHECK,
            Resource(Kind.OPERATOR.value, judged.id),
            _describe_change(stored.record, after),
        )

    def _write_result(
        self, sign_on: SignOnRecord, directory: Directory, view: View
    ) -> Write | None:
        """Prepare a write that saves the outcome of an LDAP check, for `strongroom status`.

        `directory` has the settings of `sign_on`, and that outcome.

        Returns None if this outcome is already stored. Also returns None if the outcome is stale,
        because the settings in `sign_on` have changed during the check.
        """
        stored = view.sign_on.get(SIGN_ON_ID)
        if stored is None or stored.record != sign_on or directory == sign_on.directory:
            return None
        remarks = "; ".join((*directory.doubts, *directory.warnings))
        return self._holder.write(
            (Replace(stored, replace(sign_on, directory=directory)),),
            Action.OPERATOR_CHECK,
            Resource(Kind.SIGN_ON.value),
            (directory.failure or remarks or "everybody was checked")[:_MAX_DETAIL],
        )

    def _write_sweep(self, view: View) -> Write | None:
        steps = list_expired(view, self._holder.clock.now_s())
        resource = Resource(Kind.FAILED_LOGINS.value)
        return self._holder.write(steps, Action.RECORD_SWEEP, resource) if steps else None


class _DirectoryFailed(Exception):  # noqa: N818  # as the errors of the cluster
    """Raised when the LDAP directory is unavailable during the periodic check of operators.

    Unavailable is not used for this, because the check must not confuse it with a failure of the
    store.
    """


def list_signed_on(view: View) -> list[OperatorRecord]:
    """Return the operators who got their certificates by logging in through LDAP."""
    return [stored.record for stored in view.operators.intact() if _is_signed_on(stored.record)]


def _is_signed_on(operator: OperatorRecord) -> bool:
    return (
        bool(operator.serials)
        and operator.removed_at is None
        and operator.person is not None
        and operator.person.issuer == ISSUER
    )


async def _judge_all(operators: Sequence[OperatorRecord], reader: Reader) -> list[Verdict]:
    """Look up each operator in the LDAP directory, and return one result per operator.

    If the search for one operator fails, the remaining operators are still looked up.
    """
    verdicts = []
    for operator in operators:
        try:
            verdicts.append(await judge(reader, operator))
        except SearchFailed as error:
            await reader.check_searchable()  # or the next server takes over
            verdicts.append(Verdict(doubt=str(error)))
    return verdicts


def _describe_change(before: OperatorRecord, after: OperatorRecord) -> str:
    if after.claim is not None and after.claim.why_ended:
        return f"access ended: {after.claim.why_ended}"
    parts = [f"role {after.role.value}"] if after.role is not before.role else []
    parts += [f"left {group}" for group in sorted({*before.groups} - {*after.groups})]
    parts += [f"joined {group}" for group in sorted({*after.groups} - {*before.groups})]
    return "; ".join(parts)[:_MAX_DETAIL] or "the entry was moved or renamed"
