"""Fetches a sample of an LDAP group's members, with a bounded number of searches.

Samples are used only to validate the LDAP settings and to produce warnings. They never determine an
operator's rights.
"""

from dataclasses import dataclass, field
from typing import Final

from strongroom.cluster.features.sign_on.ldap.memberships import RID_BYTES
from strongroom.cluster.features.sign_on.ldap.names import is_within, normalise_dn
from strongroom.cluster.features.sign_on.ldap.presets import PRESETS
from strongroom.cluster.features.sign_on.ldap.reader import Account, Reader
from strongroom.cluster.features.sign_on.ldap.searches import Entry, Match

SAMPLE_SIZE: Final = 20


@dataclass(slots=True)
class Sample:
    """Some members of a group, including members of its nested groups."""

    people: list[Account] = field(default_factory=list)
    is_complete: bool = True


async def fetch_sample(reader: Reader, group: str) -> Sample:
    """Return a sample of an LDAP group's members. Raises ServerFailed if a search fails."""
    settings, preset, sample = reader.settings, PRESETS[reader.settings.preset], Sample()
    attributes = (*preset.member_attributes, *(preset.group_keys if settings.full_schema else ()))
    queue = [group]
    for position, dn in enumerate(queue):  # the loop appends members
        if max(position, len(sample.people)) >= SAMPLE_SIZE:
            sample.is_complete = False
            break
        normal_dn = normalise_dn(dn) or ""
        if (
            position
            and is_within(normal_dn, settings.base)
            and (person := await reader.fetch_by_dn(dn))
        ):
            sample.people.append(person)
        elif is_within(normal_dn, settings.group_base):
            entry = await reader.fetch_entry(dn, attributes)
            if entry is not None:
                members = await _add_members(reader, entry, sample)
                queue += [member for member in members if member not in queue]
    return sample


async def _add_members(reader: Reader, group: Entry, sample: Sample) -> list[str]:
    """Sample the members of `group`, and return the DNs that the caller still has to look up.

    Members that the group lists by DN are not fetched here. Up to `SAMPLE_SIZE` of their DNs are
    returned. Members by `uid` or by primary group are fetched, and added to `sample`.
    """
    matches = [Match("gidNumber", number) for number in group.get_values("gidNumber")]
    rids = (int.from_bytes(sid[-RID_BYTES:], "little") for sid in group.get_values("objectSid"))
    matches += [Match("primaryGroupID", str(rid).encode()) for rid in rids]
    matches += [Match("uid", uid) for uid in group.get_values("memberUid")]
    if matches:
        sample.people += await reader.fetch_accounts(matches[:SAMPLE_SIZE], limit=SAMPLE_SIZE)
    attributes = PRESETS[reader.settings.preset].member_attributes
    members = [dn for name in attributes for dn in group.get_texts(name)]
    # A reader may be allowed to search members but not to read them. And Active Directory returns
    # a long list under another name.
    is_unlisted = not members and await reader.sees(group.dn, [Match(name) for name in attributes])
    if is_unlisted or max(len(matches), len(members), len(sample.people)) >= SAMPLE_SIZE:
        sample.is_complete = False
    return members[:SAMPLE_SIZE]
