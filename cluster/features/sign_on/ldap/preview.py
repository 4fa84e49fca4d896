"""Predicts which operators would gain or lose access under new LDAP settings.

The prediction uses the same rules as the periodic account check in `check.py`.
"""

import asyncio
from collections import defaultdict
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from strongroom.cluster.control.callers import teams_of
from strongroom.cluster.features.sign_on.ldap.check import Verdict, apply_verdict, judge
from strongroom.cluster.features.sign_on.ldap.groups import collect_spellings
from strongroom.cluster.features.sign_on.ldap.reader import Reader, Servers
from strongroom.cluster.features.sign_on.ldap.searches import SearchFailed
from strongroom.cluster.features.sign_on.ldap.subjects import read_subject
from strongroom.cluster.protocol.errors import Unavailable
from strongroom.cluster.protocol.name_lists import join_first
from strongroom.cluster.store.records.cluster import SignOnRecord
from strongroom.cluster.store.records.members import OperatorRecord, OperatorRole
from strongroom.cluster.store.view import View

PREVIEW_S: Final = 10.0
_MAX_NAMED: Final = 100
_NEW_SUBJECT: Final = (
    "lose access, as their subject changes, until you run `strongroom operator admit NAME "
    "--subject SUBJECT` with the one that `strongroom sign-on test NAME` then shows"
)


async def preview_changes(
    servers: Servers,
    sign_on: SignOnRecord,
    view: View,
    operators: Sequence[OperatorRecord],
    now_s: float,
) -> list[str]:
    """Return warnings about how the new LDAP settings `sign_on` would affect `operators`.

    Each warning describes one effect, such as "leave team web", and names the affected operators.
    """
    verdicts = {
        operator.id: Verdict(doubt="the directory did not respond in time")
        for operator in operators
    }

    async def judge_all(reader: Reader) -> None:
        for operator in operators:
            try:
                verdicts[operator.id] = await judge(reader, operator)
            except SearchFailed as error:
                verdicts[operator.id] = Verdict(doubt=str(error))

    with suppress(TimeoutError, Unavailable):
        async with asyncio.timeout(PREVIEW_S):
            await servers.read(now_s, judge_all)
    spellings, affected = collect_spellings(view), defaultdict[str, list[str]](list)
    for operator in operators:
        verdict = verdicts[operator.id]
        if operator.person and read_subject(servers.settings, operator.person.subject) is None:
            changes = [_NEW_SUBJECT]
        else:
            after = apply_verdict(sign_on, operator, verdict, spellings)
            changes = _list_changes(view, sign_on, operator, after)
            changes += [f"may lose access ({verdict.doubt})"] if verdict.doubt else []
        for change in changes:
            affected[change].append(operator.id)
    return [
        f"with these settings, operators {change}: {join_first(sorted(names), _MAX_NAMED)}"
        for change, names in sorted(affected.items())
    ]


def _list_changes(
    view: View, sign_on: SignOnRecord, before: OperatorRecord, after: OperatorRecord
) -> list[str]:
    if after.claim and after.claim.why_ended:
        return [f"lose access ({after.claim.why_ended})"]
    new_teams = {team.record.id for team in teams_of(view, after)}
    teams = [team.record.id for team in teams_of(view, before)]
    if after.role is OperatorRole.ADMIN:
        # Until the next check, the stored groups decide, and may even demote an admin.
        return [] if sign_on.admin_group in before.groups else ["are admins after the next check"]
    changes = [f"leave team {team}" for team in teams if team not in new_teams]
    if before.role is not OperatorRole.ADMIN:
        changes += [f"join team {team}" for team in new_teams if team not in teams]
    # `changes.list_warnings` names those who lose the role to another admin group.
    if before.role is OperatorRole.ADMIN and sign_on.admin_group in before.groups:
        changes.append("lose the role admin")
    return changes
