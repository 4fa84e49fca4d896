"""The API routes for teams, projects, and access rights that an admin must review."""

from strongroom.cluster.api.edge import Edge
from strongroom.cluster.api.router import Router
from strongroom.cluster.control.operations.leftovers import Leftovers
from strongroom.cluster.control.operations.projects import Projects
from strongroom.cluster.control.operations.teams import Teams
from strongroom.cluster.control.operations.waiting_rights import WaitingRights
from strongroom.cluster.control.requests import RequestContext, Requests, Result
from strongroom.cluster.protocol.api import projects as project_api
from strongroom.cluster.protocol.api import rights as api
from strongroom.cluster.protocol.api import teams as team_api


def routes(edge: Edge, requests: Requests) -> Router:
    """Return the routes with which an admin reviews two kinds of doubtful access.

    - Rights restored from a backup, which may have been withdrawn since.
    - Things that a removed operator created and that still give access, such as join tokens.
    """
    waiting, leftovers = WaitingRights(requests), Leftovers(requests)
    router = Router(edge)
    router.read(api.list_waiting_rights)(waiting.list)

    @router.write(api.admit_right)
    async def admit_right(
        context: RequestContext, *, body: api.RightChoice
    ) -> Result[api.DecidedRight]:
        return await waiting.decide(context, body.id, admits=True)

    @router.write(api.discard_right)
    async def discard_right(
        context: RequestContext, *, body: api.RightChoice
    ) -> Result[api.DecidedRight]:
        return await waiting.decide(context, body.id, admits=False)

    router.read(api.list_leftovers)(leftovers.list)
    router.write(api.accept_leftovers)(leftovers.accept)
    return router


def team_routes(edge: Edge, requests: Requests) -> Router:
    """Return the routes of teams and projects."""
    teams, projects = Teams(requests), Projects(requests)
    router = Router(edge)
    router.write(team_api.create_team)(teams.create)
    router.read(team_api.list_teams)(teams.list)
    router.read(team_api.inspect_team)(teams.inspect)
    router.write(team_api.update_team)(teams.update)
    router.write(team_api.remove_team)(teams.remove)
    router.write(project_api.create_project)(projects.create)
    router.read(project_api.list_projects)(projects.list)
    router.write(project_api.update_project)(projects.update)
    router.write(project_api.remove_project)(projects.remove)
    return router
