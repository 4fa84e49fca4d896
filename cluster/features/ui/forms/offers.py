"""Decides which forms and commands the web UI shows, based on the operator's rights.

This is a convenience, not access control: the managers still authorise every request.
"""

from collections.abc import Mapping, Sequence
from typing import Final

from strongroom.cluster.features.ui.identity import Identity
from strongroom.cluster.host.system import Clock
from strongroom.cluster.protocol.api import teams

CACHED_S: Final = 5.0
_LEVELS: Final = ("none", "view", "use", "control")
_BY_ROLE: Final = frozenset({"admin", "deployer"})
"""The roles that let an operator change secrets and services without a team's grant.

The web UI lets these operators try to edit every secret and service that they see. A manager may
still refuse a deployer, because the UI cannot find out which labels the deployer is limited to.
"""


class Offers:
    """Reports what the operator may do, so that the web UI offers only usable forms.

    The operator's role and team grants are cached for a few seconds. Any method may refresh them
    from a manager, and so may raise an API error.
    """

    def __init__(self, identity: Identity, clock: Clock) -> None:
        self._identity = identity
        self._clock = clock
        self._fetched_s: float | None = None
        self._role = ""
        self._grants: Mapping[str, int] = {}

    def may_create(self) -> bool:
        """Return whether the operator may create secrets and services."""
        self._refresh()
        return self._role in _BY_ROLE or bool(self.controlled_labels())

    def may(self, level: str, labels: Mapping[str, str] | None) -> bool:
        """Return whether the operator may use or control an object that has the given `labels`.

        `level` says which right to check: "use" or "control".
        """
        self._refresh()
        granted = (self._grants.get(f"{key}={value}", 0) for key, value in (labels or {}).items())
        return self._role in _BY_ROLE or max(granted, default=0) >= _LEVELS.index(level)

    def is_admin(self) -> bool:
        """Return whether the operator is an admin.

        Only admins may evict nodes. If a secret has a hook, only admins may supply its value.
        """
        self._refresh()
        return self._role == "admin"

    def controlled_labels(self) -> list[str]:
        """Return the KEY=VALUE labels on which the operator's teams grant `control` access."""
        self._refresh()
        return sorted(label for label, level in self._grants.items() if _LEVELS[level] == "control")

    def suggested_label(self) -> str:
        """Return the default label for a secret or service that the operator creates.

        A team member must use a label on which the team has `control` access. The result is ""
        unless there is exactly one such label.
        """
        labels = self.controlled_labels()
        return labels[0] if len(labels) == 1 else ""

    def label_flags(self) -> list[str]:
        """Return the `--label` flag for a suggested command that creates a secret or service.

        Operators other than admins get their rights through labels, so they must label what they
        create. For an admin, the list is empty.
        """
        return [] if self.is_admin() else ["--label", self.suggested_label() or "KEY=VALUE"]

    def _refresh(self) -> None:
        now_s = self._clock.monotonic_s()
        if self._fetched_s is not None and now_s - self._fetched_s < CACHED_S:
            return
        connection = self._identity.connect()
        context = connection.context
        found = connection.send(teams.list_teams())["teams"] if context.role == "member" else []
        self._role, self._grants = context.role, _granted(found, context.operator)
        self._fetched_s = now_s


def _granted(found: Sequence[teams.Team], operator: str) -> dict[str, int]:
    """Return the operator's highest access level for each label, given the teams in `found`.

    The result can be too generous. Teams can include sign-on groups, and the web UI does not know
    the operator's groups. It assumes that the operator belongs to all of them.
    """
    grants: dict[str, int] = {}
    for team in found:
        memberships = (team["members"].get(operator, "none"), *team["groups"].values())
        highest = max(map(_LEVELS.index, memberships))
        for label, level in team["grants"].items():
            grants[label] = max(grants.get(label, 0), min(_LEVELS.index(level), highest))
    return grants
