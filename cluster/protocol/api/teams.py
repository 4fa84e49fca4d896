"""Teams: what groups of operators may do."""

from collections.abc import Mapping
from typing import Literal, NotRequired, TypedDict

from strongroom.cluster.protocol.api.declaration import Body, Written, operation

LevelName = Literal["none", "view", "use", "control"]


class TeamUpdate(Body):
    """Levels to set; `none` removes a member, group or grant. Grants are by `KEY=VALUE`."""

    members: Mapping[str, LevelName] = {}
    groups: Mapping[str, LevelName] = {}
    grants: Mapping[str, LevelName] = {}
    keep_services: bool = False


class TeamDraft(TeamUpdate):
    """A new team."""

    name: str


class Team(Written):
    """A team, with the level of each member, sign-on group and label."""

    name: str
    members: dict[str, str]
    groups: dict[str, str]
    grants: dict[str, str]
    created_at: str | None


class TeamDetails(Team):
    """A team, and the operators who are in it by name or through a group."""

    people: list[str]


class TeamList(TypedDict):
    """Teams, by name."""

    teams: list[Team]


class ReachedObject(TypedDict):
    """A secret, config or service that has or had the label of a lost grant."""

    kind: str
    name: str
    level: str
    """The access level that remains."""
    through: dict[str, str]
    """The labels that give this level."""
    operators: list[str]
    """The operators who still have access through another team or as deployers.

    Empty if the team itself still has access.
    """


class RemainingReach(TypedDict):
    """The objects that other labels still give access to after a grant was removed."""

    still_reached: NotRequired[list[ReachedObject]]
    still_reached_more: NotRequired[int]
    """The number of further objects."""


class UpdatedTeam(Team, RemainingReach):
    """A team after a change."""


class RemovedTeam(Written, RemainingReach):
    """A removed team, and the number of signing policies that still require it."""

    name: str
    signing_policies: NotRequired[int]


@operation("POST", "/v1/teams", status=201)
def create_team(*, body: TeamDraft) -> Team:
    """Create a team."""


@operation("GET", "/v1/teams")
def list_teams() -> TeamList:
    """List the teams; a deployer or member sees those they are in."""


@operation("GET", "/v1/teams/{name}")
def inspect_team(name: str) -> TeamDetails:
    """Show a team, and the operators who are in it by name or through a group."""


@operation("PATCH", "/v1/teams/{name}")
def update_team(name: str, *, body: TeamUpdate) -> UpdatedTeam:
    """Change who is in a team and what it grants. Refused while a service would keep what its team
    may no longer use, unless `keep_services` is set."""


@operation("DELETE", "/v1/teams/{name}")
def remove_team(name: str, *, keep_services: bool = False) -> RemovedTeam:
    """Remove a team; refused for the same reason as an update."""
