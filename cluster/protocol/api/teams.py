"""API operations on teams, which give groups of operators access to labelled objects."""

from collections.abc import Mapping
from typing import Literal, NotRequired, TypedDict

from strongroom.cluster.protocol.api.declaration import Body, Written, operation

LevelName = Literal["none", "view", "use", "control"]


class TeamUpdate(Body):
    """A request to set the access levels of a team's members, sign-on groups and grants.

    The level `none` removes the member, group or grant. The keys of `grants` are labels in the form
    `KEY=VALUE`.
    """

    members: Mapping[str, LevelName] = {}
    groups: Mapping[str, LevelName] = {}
    grants: Mapping[str, LevelName] = {}
    keep_services: bool = False


class TeamDraft(TeamUpdate):
    """A request to create a team."""

    name: str


class Team(Written):
    """A team, with the access level of each of its members, sign-on groups and grants."""

    name: str
    members: dict[str, str]
    groups: dict[str, str]
    grants: dict[str, str]
    created_at: str | None


class TeamDetails(Team):
    """A team with all its operators, both direct members and members of its sign-on groups."""

    people: list[str]


class TeamList(TypedDict):
    """A list of teams, sorted by name."""

    teams: list[Team]


class ReachedObject(TypedDict):
    """A secret, config or service that is still accessible after a team lost a grant for it."""

    kind: str
    name: str
    level: str
    """The level of access to the object that remains after the grant was removed."""
    through: dict[str, str]
    """The object's labels that still give the access shown in `level`."""
    operators: list[str]
    """The team's members who can still access the object, although the team cannot.

    They have access through another team, or as deployers. Empty if the team itself still has
    access.
    """


class RemainingReach(TypedDict):
    """The objects that remain accessible through other labels after a team lost a grant."""

    still_reached: NotRequired[list[ReachedObject]]
    still_reached_more: NotRequired[int]
    """The number of still accessible objects that were omitted from `still_reached`."""


class UpdatedTeam(Team, RemainingReach):
    """An updated team, and the objects that stay accessible although a grant was removed."""


class RemovedTeam(Written, RemainingReach):
    """A removed team, and how many signing policies still require the team's signature."""

    name: str
    signing_policies: NotRequired[int]


@operation("POST", "/v1/teams", status=201)
def create_team(*, body: TeamDraft) -> Team:
    """Create a team."""


@operation("GET", "/v1/teams")
def list_teams() -> TeamList:
    """List the teams. Operators with the role deployer or member see only their own teams."""


@operation("GET", "/v1/teams/{name}")
def inspect_team(name: str) -> TeamDetails:
    """Show a team and its operators, including members of its sign-on groups."""


@operation("PATCH", "/v1/teams/{name}")
def update_team(name: str, *, body: TeamUpdate) -> UpdatedTeam:
    """Change a team's members, sign-on groups and grants.

    The change is refused if the team would lose access to a secret or config that its services
    still use. Set `keep_services` to allow such a change.
    """


@operation("DELETE", "/v1/teams/{name}")
def remove_team(name: str, *, keep_services: bool = False) -> RemovedTeam:
    """Remove a team.

    The request is refused if operators would lose access to a secret or config that their services
    still use. Set `keep_services` to remove the team anyway.
    """
