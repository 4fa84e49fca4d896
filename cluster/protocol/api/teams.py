"""API operations on teams, which give groups of operators access to labelled objects."""

from collections.abc import Mapping
from typing import Literal, NotRequired, TypedDict

from strongroom.cluster.protocol.api.declaration import Body, Written, operation

LevelName = Literal["none", "view", "use", "control"]


class TeamUpdate(Body):
    """A request to change a team's members, sign-on groups and grants.

    In all three mappings, the values are access levels. The keys are operator names in `members`,
    group names in `groups`, and labels (`KEY=VALUE`) in `grants`. To remove an entry, set its level
    to `none`.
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
    """An object that a team's members can still access, although the team lost a grant for it.

    The object is a secret, a config or a service.
    """

    kind: str
    name: str
    level: str
    """The level of access to the object that remains after the grant was removed."""
    through: dict[str, str]
    """The object's labels that still give the access shown in `level`."""
    operators: list[str]
    """The members who still have access as deployers, or through a second team.

    They are listed only if the team as a whole has lost its access.
    """


class RemainingReach(TypedDict):
    """A warning in a response: a team lost a grant, but its members still have access.

    This happens when an object has a second label that also gives access. `still_reached` lists
    such objects.
    """

    still_reached: NotRequired[list[ReachedObject]]
    still_reached_more: NotRequired[int]
    """The number of still accessible objects that were omitted from `still_reached`."""


class UpdatedTeam(Team, RemainingReach):
    """An updated team, and the objects that stay accessible although a grant was removed."""


class RemovedTeam(Written, RemainingReach):
    """The response to removing a team.

    `signing_policies` counts the policies that still require this team to sign container images.
    """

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

    A service keeps its secrets and configs even if its team loses access to them. To prevent that,
    such a change is refused unless `keep_services` is set.
    """


@operation("DELETE", "/v1/teams/{name}")
def remove_team(name: str, *, keep_services: bool = False) -> RemovedTeam:
    """Remove a team.

    A service keeps its secrets and configs even if its operators lose access to them. If the
    removal would cause that, it is refused unless `keep_services` is set.
    """
