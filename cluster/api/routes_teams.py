"""`/v1/teams` and `/v1/projects`: what groups of operators may do, and how much they may keep."""

from strongroom.cluster.api.edge import Edge
from strongroom.cluster.api.router import Router
from strongroom.cluster.control.operations.teams import Projects, Teams
from strongroom.cluster.protocol.api import projects as project_api
from strongroom.cluster.protocol.api import teams as api


def team_routes(edge: Edge, teams: Teams) -> Router:
    """Return the routes of teams."""
    router = Router(edge)
    router.write(api.create_team)(teams.create)
    router.read(api.list_teams)(teams.list)
    router.read(api.inspect_team)(teams.inspect)
    router.write(api.update_team)(teams.update)
    router.write(api.remove_team)(teams.remove)
    return router


def project_routes(edge: Edge, projects: Projects) -> Router:
    """Return the routes of projects."""
    router = Router(edge)
    router.write(project_api.create_project)(projects.create)
    router.read(project_api.list_projects)(projects.list)
    router.write(project_api.update_project)(projects.update)
    router.write(project_api.remove_project)(projects.remove)
    return router
