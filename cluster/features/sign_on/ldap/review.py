"""Checks LDAP settings for groups that match nobody, and for a missing `--full-schema`."""

import asyncio
import shlex
from collections import deque
from collections.abc import Awaitable, Callable, Collection, Iterable
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

from strongroom.cluster.features.sign_on.ldap.groups import collect_spellings
from strongroom.cluster.features.sign_on.ldap.names import is_within, normalise_dn
from strongroom.cluster.features.sign_on.ldap.reader import Account, Reader, Servers
from strongroom.cluster.features.sign_on.ldap.samples import fetch_sample
from strongroom.cluster.features.sign_on.ldap.searches import ResponseTooLarge, SearchFailed
from strongroom.cluster.protocol.errors import Unavailable
from strongroom.cluster.store.records.cluster import SignOnRecord
from strongroom.cluster.store.records.members import OperatorRecord
from strongroom.cluster.store.view import View

REVIEW_S: Final = 10.0
MAX_WARNINGS: Final = 10
ADD_FLAG: Final = "run `strongroom sign-on set` with --full-schema"
_ONLY_POSIX: Final = "(&(objectClass=posixGroup)(!(objectClass=groupOfNames)))"


class Problem(NamedTuple):
    """A problem with the LDAP settings. The message includes advice on how to fix it."""

    message: str
    locks_members_out: bool = False
    """True if the group has members, but none of them is found with the current settings."""


_Check = Callable[[Reader], Awaitable[Problem | None]]


def list_access_groups(sign_on: SignOnRecord) -> list[str]:
    """Return the groups named by the sign-on flags `--admin-group` and `--require-group`."""
    return [group for group in (sign_on.admin_group, *sign_on.required_groups) if group]


async def review_groups(servers: Servers, groups: Iterable[str], now_s: float) -> list[Problem]:
    """Check that each LDAP group exists and has visible members, and return the problems.

    `groups` contains normalised DNs. Raises Unavailable if the LDAP servers fail.
    """
    problems: list[Problem] = []
    await _run_checks(servers, [partial(_review_group, group) for group in groups], now_s, problems)
    return problems


async def review_settings(
    servers: Servers,
    sign_on: SignOnRecord,
    view: View,
    operators: Iterable[OperatorRecord],
    now_s: float,
) -> list[str]:
    """Check the LDAP settings and the groups that teams use, and return warnings.

    After `REVIEW_S` seconds, the checks stop and the warnings found so far are returned.
    """
    team_groups = sorted(filter(None, collect_spellings(view).values()))
    groups = dict.fromkeys([*list_access_groups(sign_on), *team_groups])
    checks: list[_Check] = [partial(_review_group, group) for group in groups]
    if not servers.settings.full_schema:
        checks.insert(0, _review_people)
        # The sample of a large group can miss these people.
        subjects = sorted(
            operator.person.subject for operator in operators if operator.person and groups
        )
        checks += [partial(_review_person, subject, groups) for subject in subjects]
    problems: list[Problem] = []
    with suppress(TimeoutError, Unavailable):  # the callers report a directory that fails
        async with asyncio.timeout(REVIEW_S):
            await _run_checks(servers, checks, now_s, problems)
    return list(dict.fromkeys(problem.message for problem in problems))[:MAX_WARNINGS]


async def _run_checks(
    servers: Servers, checks: Iterable[_Check], now_s: float, problems: list[Problem]
) -> None:
    """Run the checks and append their results to `problems`.

    A check that exceeds a search limit is skipped.
    """
    waiting = deque(checks)

    async def run_waiting(reader: Reader) -> None:
        while waiting:
            try:
                if problem := await waiting.popleft()(reader):
                    problems.append(problem)
            except SearchFailed:
                await reader.check_searchable()
            except ResponseTooLarge:
                return  # a very large group; the others need a new connection

    while waiting:
        await servers.read(now_s, run_waiting)


async def _review_group(group: str, reader: Reader) -> Problem | None:
    if why_missing := await explain_missing_group(reader, group):
        return Problem(why_missing)
    sample = await fetch_sample(reader, group)
    matches_nobody = sample.is_complete and not await _has_member(reader, group, sample.people)
    if not reader.settings.full_schema:
        for person in (await fetch_sample(reader.full, group)).people:
            is_seen = await reader.fetch_by_dn(person.dn) is not None
            counts = is_seen and group in await reader.fetch_groups(person)
            if not counts and group in await reader.full.fetch_groups(person):
                return Problem(_advise_flag(group), locks_members_out=matches_nobody)
    if not matches_nobody:
        return None
    advice = "add a member"
    if not reader.settings.full_schema and await reader.sees(group, _ONLY_POSIX):
        advice += f" and {ADD_FLAG}"
    return Problem(
        f"the reader finds no person in the group {group} at {reader.url}; {advice}, or check "
        "--base, --group-base and the reader's rights"
    )


async def _has_member(reader: Reader, group: str, people: Iterable[Account]) -> bool:
    for person in people:
        if group in await reader.fetch_groups(person):
            return True
    return False


async def explain_missing_group(reader: Reader, group: str) -> str:
    """Return an error message if no LDAP group has the normalised DN `group`, otherwise ""."""
    base = reader.settings.group_base
    entry = await reader.fetch_entry(group) if is_within(group, base) else None
    if entry is None:
        return (
            f"the reader finds no group {group} below {base} at {reader.url}; check its name, "
            "--group-base and the reader's rights"
        )
    if (spelling := normalise_dn(entry.dn) or "") != group:
        return (
            f"the directory spells the group {group} differently; name it {shlex.quote(spelling)}"
        )
    return ""


async def _review_people(reader: Reader) -> Problem | None:
    settings = reader.settings
    if settings.preset != "openldap" or settings.person_filter:
        return None
    if not await reader.full.sees_people(settings.base, "(!(objectClass=person))"):
        return None
    return Problem(
        f"people with only the class posixAccount or nsPerson cannot log in; {ADD_FLAG}, or with "
        "--person-filter '(objectClass=person)' to leave them out"
    )


async def _review_person(subject: str, groups: Collection[str], reader: Reader) -> Problem | None:
    person = await reader.fetch_by_subject(subject)
    if person is None:
        return None
    gained = await reader.full.fetch_groups(person) - await reader.fetch_groups(person)
    return next((Problem(_advise_flag(group)) for group in groups if group in gained), None)


def _advise_flag(group: str) -> str:
    return f"the group {group} has members in a form that is not read; to count them, {ADD_FLAG}"
