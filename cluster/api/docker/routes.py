"""The routes of Docker's API that have a meaning here, with one module for each noun.

Each calls the operation that `/v1` calls, with its authorisation and audit. Clients put a version
into the path, as in `/v1.41/secrets`, or none. What has no meaning answers 501 with the reason.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from fastapi import Request
from starlette.responses import Response

from strongroom.cluster.api.docker.router import (
    DockerRouter,
)
from strongroom.cluster.api.docker.routes_cluster import add_cluster
from strongroom.cluster.api.docker.routes_contents import add_configs, add_secrets
from strongroom.cluster.api.docker.routes_events import add_events
from strongroom.cluster.api.docker.routes_nodes import NodeLookup, add_nodes
from strongroom.cluster.api.docker.routes_services import add_services
from strongroom.cluster.api.docker.routes_tasks import add_tasks
from strongroom.cluster.api.edge import Edge
from strongroom.cluster.api.error_map import json_response
from strongroom.cluster.api.manager_interfaces import StatusSource
from strongroom.cluster.api.router import Router
from strongroom.cluster.control.fair_slots import FairSlots
from strongroom.cluster.control.operations.configs import Configs
from strongroom.cluster.control.operations.events import Events
from strongroom.cluster.control.operations.nodes import Nodes
from strongroom.cluster.control.operations.secrets import Secrets
from strongroom.cluster.control.operations.services import Services

PREFIXES: Final = ("", "/v1.{minor:int}")
_CONTAINERS: Final = "Strongroom runs no containers; ask the Docker engine of the node"
_ELSEWHERE: Final[Mapping[str, str]] = {
    "services": "services get files and run nothing here; see `strongroom service --help`",
    "swarm": "the cluster is managed with its own command; see `strongroom help`",
}
"""What to do instead of a call that has no meaning, by the first part of its path."""
_INSPECTION: Final = re.compile(r"(containers|images|plugins)/.+/json|(networks|volumes)/[^/]+")
"""`docker inspect` tries these before services and nodes, and goes on only after a 404."""


@dataclass(frozen=True, slots=True)
class DockerCases:
    """The operations that Docker's clients reach."""

    secrets: Secrets
    configs: Configs
    nodes: Nodes
    services: Services
    status: StatusSource
    events: Events
    event_places: FairSlots


def routes(prefix: str, edge: Edge, cases: DockerCases) -> Router:
    """Return the routes below one of `PREFIXES`."""
    router = DockerRouter(edge, prefix)
    add_cluster(router, edge, cases.status)
    add_secrets(router, edge, cases.secrets)
    add_configs(router, edge, cases.configs)
    add_nodes(router, edge, NodeLookup(cases.nodes, cases.services, cases.status))
    add_services(router, cases.status.requests, cases.services)
    add_tasks(router, edge, cases.services)
    add_events(router, edge, cases.events, cases.event_places, cases.status.requests.clock)
    return router


def refusals(edge: Edge, cases: DockerCases) -> Router:
    """Return the route for all other calls with a version, to be tried last."""
    router = Router(in_schema=False)

    async def refuse(request: Request, path: str) -> Response:
        """Say why a call has no meaning here."""
        cases.status.check(await edge.principal(request))
        message = _ELSEWHERE.get(path.partition("/")[0], _CONTAINERS)
        is_inspection = request.method == "GET" and _INSPECTION.fullmatch(path)
        return json_response({"message": message}, 404 if is_inspection else 501)

    methods = ["GET", "HEAD", "POST", "PUT", "DELETE"]
    router.add_api_route("/v1.{minor:int}/{path:path}", refuse, methods=methods)
    return router
