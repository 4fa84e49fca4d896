"""Which forms and commands the page offers to its operator.

This only hides what would be refused: the managers authorise every request themselves.
"""

from argparse import Namespace
from collections.abc import Mapping, Sequence
from typing import Final

from strongroom.cluster.client.connection import connect
from strongroom.cluster.host.system import Clock
from strongroom.cluster.protocol.api import teams

CACHED_S: Final = 5.0
_LEVELS: Final = ("none", "view", "use", "control")
_BY_ROLE: Final = frozenset({"admin", "deployer"})
"""The roles that are offered forms for every object that they see.

Deployers cannot read their own scope, so any visible object may be in it.
"""


class Offers:
    """The operator's role and the grants of their teams, cached for a few seconds.

    Every method raises the errors of a request to the managers.
    """

    def __init__(self, args: Namespace, clock: Clock) -> None:
        self._args = args
        self._clock = clock
        self._fetched_s: float | None = None
        self._role = ""
        self._grants: Mapping[str, int] = {}

    def may_create(self) -> bool:
        """Return whether the operator may create secrets and services."""
        self._refresh()
        return self._role in _BY_ROLE or bool(self.controlled_labels())

    def may(self, level: str, labels: Mapping[str, str] | None) -> bool:
        """Return whether the operator may `use` or `control` an object with these labels."""
        self._refresh()
        granted = (self._grants.get(f"{key}={value}", 0) for key, value in (labels or {}).items())
        return self._role in _BY_ROLE or max(granted, default=0) >= _LEVELS.index(level)

    def is_admin(self) -> bool:
        """Return whether the operator may evict nodes, and set the values that a hook receives."""
        self._refresh()
        return self._role == "admin"

    def controlled_labels(self) -> list[str]:
        """Return the labels, as KEY=VALUE, that a member's teams control."""
        self._refresh()
        return sorted(label for label, level in self._grants.items() if _LEVELS[level] == "control")

    def suggested_label(self) -> str:
        """Return the label for a member's new objects if they control exactly one, or ""."""
        labels = self.controlled_labels()
        return labels[0] if len(labels) == 1 else ""

    def label_flags(self) -> list[str]:
        """Return the flag that a command needs to create an object; an admin's needs none."""
        return [] if self.is_admin() else ["--label", self.suggested_label() or "KEY=VALUE"]

    def _refresh(self) -> None:
        now_s = self._clock.monotonic_s()
        if self._fetched_s is not None and now_s - self._fetched_s < CACHED_S:
            return
        connection = connect(self._args)
        context = connection.context
        found = connection.send(teams.list_teams())["teams"] if context.role == "member" else []
        self._role, self._grants = context.role, _granted(found, context.operator)
        self._fetched_s = now_s


def _granted(found: Sequence[teams.Team], operator: str) -> dict[str, int]:
    """Return the highest level for each label.

    The operator's sign-on groups are not known here, so each group of a team counts.
    """
    grants: dict[str, int] = {}
    for team in found:
        memberships = (team["members"].get(operator, "none"), *team["groups"].values())
        highest = max(map(_LEVELS.index, memberships))
        for label, level in team["grants"].items():
            grants[label] = max(grants.get(label, 0), min(_LEVELS.index(level), highest))
    return grants
