"""API operations on teams, which give groups of operators access to labelled objects."""

from collections.abc import Mapping
from typing import Literal, NotRequired, TypedDict

from strongroom.cluster.protocol.api.declaration import Body, Written, operation

LevelName = Literal["none", "view", "use", "control"]


class TeamUpdate(Body):
    """A request to change a team's members, sign-on groups and grants.

    `members` and `groups` map each name to an access level. `grants` maps a label (`KEY=VALUE`) to
    the team's level of access to objects with that label. The level `none` removes the entry.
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
    """A secret, config or service that a team's members can still reach (access).

    The team has just lost a grant that covered the object, but other access remains.
    """

    kind: str
    name: str
    level: str
    """The level of access to the object that remains after the grant was removed."""
    through: dict[str, str]
    """The object's labels that still give the access shown in `level`."""
    operators: list[str]
    """The members of the team who can still access the object in another way.

    They belong to a second team that has access, or they are deployers. The list is empty if the
    team itself still has access.
    """


class RemainingReach(TypedDict):
    """Response fields with a warning: removing a team's grant did not end all access.

    An object can have several labels, and each label can give access. `still_reached` lists the
    objects that the team's members can still access.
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

    The change is refused if the team would lose access to a secret or config that its services
    still use. Set `keep_services` to allow such a change.
    """


@operation("DELETE", "/v1/teams/{name}")
def remove_team(name: str, *, keep_services: bool = False) -> RemovedTeam:
    """Remove a team.

    The request is refused if operators would lose access to a secret or config that their services
    still use. Set `keep_services` to remove the team anyway.
    """
