"""`/v1/teams` and `/v1/projects`: what groups of operators may do, and how much they may keep."""

from collections.abc import Mapping

from strongroom.cluster.api.edge import Edge
from strongroom.cluster.api.router import Router
from strongroom.cluster.control.operations.teams import Limits, Projects, TeamChange, Teams
from strongroom.cluster.control.policy import Principal
from strongroom.cluster.control.requests import RequestContext, Result
from strongroom.cluster.protocol.api import projects as project_api
from strongroom.cluster.protocol.api import teams as api
from strongroom.cluster.protocol.api.declaration import UNSET
from strongroom.cluster.store.records import Level


def team_routes(edge: Edge, teams: Teams) -> Router:
    """Return the routes of teams."""
    router = Router(edge)

    @router.write(api.create_team)
    async def create_team(context: RequestContext, *, body: api.TeamDraft) -> Result[api.Team]:
        return await teams.create(context, body.name, _team_change(body))

    @router.read(api.list_teams)
    async def list_teams(principal: Principal) -> api.TeamList:
        return {"teams": teams.list(principal)}

    @router.read(api.inspect_team)
    async def inspect_team(principal: Principal, name: str) -> api.TeamDetails:
        return teams.inspect(principal, name)

    @router.write(api.update_team)
    async def update_team(
        context: RequestContext, name: str, *, body: api.TeamUpdate
    ) -> Result[api.UpdatedTeam]:
        change = _team_change(body)
        return await teams.update(context, name, change, keep_services=body.keep_services)

    @router.write(api.remove_team)
    async def remove_team(
        context: RequestContext, name: str, *, keep_services: bool = False
    ) -> Result[api.RemovedTeam]:
        return await teams.remove(context, name, keep_services=keep_services)

    return router


def project_routes(edge: Edge, projects: Projects) -> Router:
    """Return the routes of projects."""
    router = Router(edge)

    @router.write(project_api.create_project)
    async def create_project(
        context: RequestContext, *, body: project_api.ProjectDraft
    ) -> Result[project_api.ProjectName]:
        limits = _given_limits(body)
        return await projects.create(context, body.name, body.label, limits, closed=body.closed)

    @router.read(project_api.list_projects)
    async def list_projects(principal: Principal) -> project_api.ProjectList:
        return {"projects": projects.list(principal)}

    @router.write(project_api.update_project)
    async def update_project(
        context: RequestContext, name: str, *, body: project_api.ProjectLimits
    ) -> Result[project_api.Project]:
        return await projects.update(context, name, _given_limits(body), closed=body.closed)

    @router.write(project_api.remove_project)
    async def remove_project(context: RequestContext, name: str) -> Result[project_api.ProjectName]:
        return await projects.remove(context, name)

    return router


def _team_change(body: api.TeamUpdate) -> TeamChange:
    return TeamChange(_levels(body.members), _levels(body.groups), _levels(body.grants))


def _levels(names: Mapping[str, api.LevelName]) -> dict[str, Level]:
    return {key: Level[name.upper()] for key, name in names.items()}


def _given_limits(body: project_api.ProjectLimits) -> Limits:
    limits = {"secrets": body.max_secrets, "bytes": body.max_bytes, "services": body.max_services}
    return {what: limit for what, limit in limits.items() if limit is not UNSET}
