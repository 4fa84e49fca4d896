"""Connects a directory's groups to teams, whatever case and spacing an admin used for a DN. Pure.

Teams compare the names of groups exactly. So an operator's record has each group in its normal
form, and also in every other spelling that a team has for it.
"""

from collections.abc import Collection, Mapping

from strongroom.cluster.control.rules.rights.waiting_rights_format2 import with_parked_memberships
from strongroom.cluster.features.sign_on.ldap.names import normalise_dn
from strongroom.cluster.store.view import View


def collect_spellings(view: View) -> dict[str, str | None]:
    """Return the normal form of each group that a team names; None if it is not a DN."""
    teams = (with_parked_memberships(view, stored.record) for stored in view.teams.intact())
    names = {group for team in teams for group in (*team.groups, *team.waiting_groups)}
    return {name: normalise_dn(name) for name in names}


def add_spellings(groups: Collection[str], spellings: Mapping[str, str | None]) -> tuple[str, ...]:
    """Return the normalised groups together with every spelling that a team uses for them."""
    return tuple(sorted({*groups, *(name for name, dn in spellings.items() if dn in groups)}))
