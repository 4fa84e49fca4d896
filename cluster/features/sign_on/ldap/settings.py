"""Validates LDAP settings before they are stored, and tests them against every LDAP server."""

import asyncio
import re
from functools import partial
from typing import Final

from msgspec.structs import replace

from strongroom.cluster.features.sign_on.authorities import check_authorities
from strongroom.cluster.features.sign_on.ldap import review
from strongroom.cluster.features.sign_on.ldap.names import normalise_dn
from strongroom.cluster.features.sign_on.ldap.presets import PRESETS
from strongroom.cluster.features.sign_on.ldap.reader import Reader, Servers
from strongroom.cluster.features.sign_on.ldap.searches import Match, SearchFailed
from strongroom.cluster.features.sign_on.operations import check_ttl
from strongroom.cluster.protocol.api.directory import DirectoryDraft
from strongroom.cluster.protocol.errors import InvalidRequest, Unavailable
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.store.records.cluster import SIGN_ON_ID, SignOnRecord
from strongroom.cluster.store.records.directory import Directory

ISSUER: Final = "ldap"
"""The issuer (source of identity) recorded for every operator who signs on through LDAP.

A person is identified by this constant and the id of their LDAP entry. Neither depends on a
server's address, so people keep their operator accounts when the LDAP servers are replaced.
"""
MAX_SERVERS: Final = 4
MAX_REQUIRED_GROUPS: Final = 32
MAX_FILTER: Final = 1024
_ATTRIBUTE: Final = re.compile(r"[A-Za-z][A-Za-z0-9-]{0,63}")


def make_record(draft: DirectoryDraft) -> tuple[SignOnRecord, Directory]:
    """Validate the LDAP settings from an API request, and build the record to store.

    Returns `(record, record.directory)`. Raises InvalidRequest if a setting is invalid.
    """
    check_ttl(draft.ttl_s)
    urls = tuple(dict.fromkeys(draft.urls))
    if not 0 < len(urls) <= MAX_SERVERS or len(draft.required_groups) > MAX_REQUIRED_GROUPS:
        raise InvalidRequest(
            f"give 1 to {MAX_SERVERS} servers, and at most {MAX_REQUIRED_GROUPS} required groups"
        )
    name_attribute = draft.name_attribute or PRESETS[draft.preset].name_attribute
    if not _ATTRIBUTE.fullmatch(name_attribute):
        raise InvalidRequest("--name-attribute takes the name of one attribute, such as uid")
    if draft.id_attribute and not _ATTRIBUTE.fullmatch(draft.id_attribute):
        raise InvalidRequest("--id-attribute takes the name of one attribute, such as nsUniqueId")
    has_usual_id = draft.id_attribute.lower() == PRESETS[draft.preset].id_attribute.lower()
    if not (draft.reader and draft.reader.isprintable() and draft.reader_password):
        raise InvalidRequest("the reader needs a name and a password; managers search as it")
    directory = Directory(
        urls=urls,
        preset=draft.preset,
        base=_read_dn(draft.base, "--base"),
        group_base=_read_dn(draft.group_base or draft.base, "--group-base"),
        name_attribute=name_attribute,
        reader=draft.reader,
        reader_password=SecretBytes(draft.reader_password.encode()),
        max_failures=draft.max_failures,
        full_schema=draft.full_schema,
        person_filter=draft.person_filter and _read_filter(draft.person_filter),
        id_attribute="" if has_usual_id else draft.id_attribute,
    )
    record = SignOnRecord(
        id=SIGN_ON_ID,
        issuer=ISSUER,
        client_id="",
        name_claim=name_attribute,
        groups_claim="",
        admin_group=draft.admin_group and _read_dn(draft.admin_group, "--admin-group"),
        required_groups=tuple(
            _read_dn(group, "--require-group") for group in draft.required_groups
        ),
        ttl_s=draft.ttl_s,
        authorities=check_authorities(draft.authorities),
        directory=directory,
    )
    return record, directory


def _read_filter(text: str) -> str:
    from strongroom.cluster.features.sign_on.ldap.connection import is_filter  # imports sansldap

    if len(text) > MAX_FILTER or not text.isprintable() or not is_filter(text):
        raise InvalidRequest(
            f"--person-filter takes an LDAP filter of up to {MAX_FILTER:,} characters, such as "
            "'(objectClass=posixAccount)'"
        )
    return text


def _read_dn(text: str, flag: str) -> str:
    dn = normalise_dn(text)
    if dn is None:
        example = "cn=web,ou=groups," if flag.endswith("-group") else ""
        raise InvalidRequest(
            f"{flag} takes a distinguished name, such as {example}dc=example,dc=org"
        )
    return dn


async def verify_servers(sign_on: SignOnRecord, directory: Directory, now_s: float) -> None:
    """Test the LDAP settings against every server, and raise InvalidRequest if a test fails.

    On each server, the reader must find the admin group, the required groups and at least one
    person. A group may be empty, because a script may add the members later.
    """

    async def verify_server(server: Servers) -> None:
        await server.read(now_s, partial(_verify_entries, sign_on))
        problems = await review.review_groups(server, sign_on.required_groups, now_s)
        unread = [problem for problem in problems if problem.locks_members_out]
        if unread and len(unread) == len(sign_on.required_groups):
            raise InvalidRequest(unread[0].message)

    each = [Servers(replace(directory, urls=(u,)), sign_on.authorities) for u in directory.urls]
    for outcome in await asyncio.gather(*map(verify_server, each), return_exceptions=True):
        if isinstance(outcome, Unavailable):
            # A wrong setting, more often than an outage: other managers need not be asked too.
            raise InvalidRequest(f"{outcome.message}; check --ldap, --ca-file and --reader")
        if outcome is not None:
            raise outcome


async def _verify_entries(sign_on: SignOnRecord, reader: Reader) -> None:
    directory = reader.settings
    if not await reader.sees_people(directory.base):
        raise InvalidRequest(
            f"the reader finds nobody with {directory.name_attribute} below {directory.base} "
            f"at {reader.url}; {await _advise_on_people(reader)}"
        )
    if directory.id_attribute:
        try:
            await reader.fetch_accounts([Match(directory.id_attribute)], limit=1)
        except SearchFailed as error:
            raise InvalidRequest(f"at {reader.url}, {error}") from None
    for group in review.list_access_groups(sign_on):
        if why_missing := await review.explain_missing_group(reader, group):
            raise InvalidRequest(why_missing)


async def _advise_on_people(reader: Reader) -> str:
    """Return advice for LDAP settings under which no person was found.

    The search is retried with common fixes, such as `--full-schema`, to suggest flags that work.
    """
    by_389_id = reader.vary(id_attribute="nsUniqueId")
    for flags, other in (
        ("--full-schema", reader.full),
        ("--id-attribute nsUniqueId", by_389_id),
        ("--full-schema --id-attribute nsUniqueId", by_389_id.full),
    ):
        if await other.sees_people(reader.settings.base):
            return f"add {flags}"
    return (
        "check --base, --preset, --name-attribute, --person-filter, --id-attribute and the "
        "reader's rights"
    )
