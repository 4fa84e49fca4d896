"""Checks the settings of a directory before they are stored: their form, then every server."""

import asyncio
import re
from typing import Final

from msgspec.structs import replace

from strongroom.cluster.features.sign_on.authorities import check_authorities
from strongroom.cluster.features.sign_on.ldap.names import is_within, normalise_dn
from strongroom.cluster.features.sign_on.ldap.presets import PRESETS
from strongroom.cluster.features.sign_on.ldap.reader import Reader, Servers
from strongroom.cluster.features.sign_on.operations import check_ttl
from strongroom.cluster.protocol.api.directory import DirectoryDraft
from strongroom.cluster.protocol.errors import InvalidRequest, Unavailable
from strongroom.cluster.store.records.cluster import SIGN_ON_ID, SignOnRecord
from strongroom.cluster.store.records.directory import Directory

ISSUER: Final = "ldap"
"""The issuer of all people in a directory. Their subjects are UUIDs, so that a change of servers or
of the base leaves each person their operator."""
MAX_SERVERS: Final = 4
MAX_REQUIRED_GROUPS: Final = 32
_ATTRIBUTE: Final = re.compile(r"[A-Za-z][A-Za-z0-9-]{0,63}")


def make_record(draft: DirectoryDraft) -> tuple[SignOnRecord, Directory]:
    """Return the record for a request, and its directory. Raises InvalidRequest."""
    check_ttl(draft.ttl_s)
    urls = tuple(dict.fromkeys(draft.urls))
    if not 0 < len(urls) <= MAX_SERVERS or len(draft.required_groups) > MAX_REQUIRED_GROUPS:
        raise InvalidRequest(
            f"give 1 to {MAX_SERVERS} servers, and at most {MAX_REQUIRED_GROUPS} required groups"
        )
    name_attribute = draft.name_attribute or PRESETS[draft.preset].name_attribute
    if not _ATTRIBUTE.fullmatch(name_attribute):
        raise InvalidRequest("--name-attribute takes the name of one attribute, such as uid")
    if not (draft.reader and draft.reader.isprintable() and draft.reader_password):
        raise InvalidRequest("the reader needs a name and a password; managers search as it")
    directory = Directory(
        urls=urls,
        preset=draft.preset,
        base=_read_dn(draft.base, "--base"),
        group_base=_read_dn(draft.group_base or draft.base, "--group-base"),
        name_attribute=name_attribute,
        reader=draft.reader,
        reader_password=draft.reader_password.encode(),
        max_failures=draft.max_failures,
    )
    record = SignOnRecord(
        id=SIGN_ON_ID,
        issuer=ISSUER,
        client_id="",
        name_claim=name_attribute,
        groups_claim="",
        admin_group=draft.admin_group and _read_dn(draft.admin_group, "--admin-group"),
        required_groups=tuple(_read_dn(one, "--require-group") for one in draft.required_groups),
        ttl_s=draft.ttl_s,
        authorities=check_authorities(draft.authorities),
        directory=directory,
    )
    return record, directory


def _read_dn(text: str, flag: str) -> str:
    dn = normalise_dn(text)
    if dn is None:
        example = "cn=web,ou=groups," if flag.endswith("-group") else ""
        raise InvalidRequest(
            f"{flag} takes a distinguished name, such as {example}dc=example,dc=org"
        )
    return dn


async def verify_servers(sign_on: SignOnRecord, directory: Directory, now_s: float) -> None:
    """Raise InvalidRequest unless the reader finds people and the named groups on every server."""

    async def verify(reader: Reader) -> None:
        if not await reader.sees_people(directory.base):
            raise InvalidRequest(
                f"the reader finds nobody with {directory.name_attribute} below {directory.base} "
                f"at {reader.url}; check --base, --preset, --name-attribute and the reader's rights"
            )
        for group in filter(None, (sign_on.admin_group, *sign_on.required_groups)):
            if not is_within(group, directory.group_base) or not await reader.sees(group):
                raise InvalidRequest(
                    f"the reader finds no group {group} below {directory.group_base} at "
                    f"{reader.url}; check its name, --group-base and the reader's rights"
                )

    each = [Servers(replace(directory, urls=(u,)), sign_on.authorities) for u in directory.urls]
    reads = (servers.read(now_s, verify) for servers in each)
    for outcome in await asyncio.gather(*reads, return_exceptions=True):
        if isinstance(outcome, Unavailable):
            # A wrong setting, more often than an outage: other managers need not be asked too.
            raise InvalidRequest(f"{outcome.message}; check --ldap, --ca-file and --reader")
        if outcome is not None:
            raise outcome
