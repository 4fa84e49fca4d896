"""Assembles the supported routes of the Docker Engine API.

Each route calls the same operation as its counterpart in Strongroom's `/v1` API, and so is
authorised and audited in the same way. A path may start with a version, as in `/v1.41/secrets`.
Unsupported requests get status 501 and an explanation.
"""

import re
from collections.abc import Mapping
from typing import Final

from fastapi import Request
from starlette.responses import Response

from strongroom.cluster.api.error_map import json_response
from strongroom.cluster.api.router import Router
from strongroom.cluster.features.docker_api.router import DockerRouter
from strongroom.cluster.features.docker_api.routes_cluster import add_cluster
from strongroom.cluster.features.docker_api.routes_contents import add_configs, add_secrets
from strongroom.cluster.features.docker_api.routes_events import add_events
from strongroom.cluster.features.docker_api.routes_nodes import NodeLookup, add_nodes
from strongroom.cluster.features.docker_api.routes_services import add_services
from strongroom.cluster.features.docker_api.routes_tasks import add_tasks
from strongroom.cluster.features.events.operations import Events
from strongroom.cluster.features.events.routes import event_places
from strongroom.cluster.manager.feature_interfaces import ManagerParts

PREFIXES: Final = ("", "/v1.{minor:int}")
_CONTAINERS: Final = "Strongroom runs no containers; ask the Docker engine of the node"
_ELSEWHERE: Final[Mapping[str, str]] = {
    "services/create": "services get files and run nothing here; use `strongroom service create "
    "NAME --secret SECRET`, then start the program with `strongroom-agent exec --service NAME -- "
    "CMD`, or give its container a volume (docs/how-to/swarm.md)",
    "(services|tasks)/.+/logs": "use `strongroom service logs SERVICE` for a program under exec; "
    "for a container, run `docker logs CONTAINER` on its node",
    "services": "services get files and run nothing here; see `strongroom service --help`",
    "swarm": "the cluster has its own commands, such as `strongroom ca rotate root` and "
    "`strongroom unlock`; docs/how-to/swarm.md lists them",
}
"""Error messages that tell the user what to use instead of an unsupported Docker request.

Each key is a regular expression that matches the start of the request's path.
"""
_INSPECTION: Final = re.compile(r"(containers|images|plugins)/.+/json|(networks|volumes)/[^/]+")
"""Matches the unsupported paths that must return 404 instead of 501.

`docker inspect NAME` tries each object type in turn, and continues only after a 404. Any other
status would stop it before it gets to services and nodes.
"""


def routes(prefix: str, parts: ManagerParts) -> Router:
    """Return the Docker Engine API routes under `prefix`, which is one of `PREFIXES`."""
    cases, edge = parts.cases, parts.cases.edge
    router = DockerRouter(edge, prefix)
    add_cluster(router, edge, parts.status)
    add_secrets(router, edge, cases.secrets)
    add_configs(router, edge, cases.configs)
    add_nodes(router, edge, NodeLookup(cases.nodes, cases.services, parts.status))
    add_services(router, cases.requests, cases.services)
    add_tasks(router, edge, cases.services)
    places = parts.create_once(event_places)
    add_events(router, edge, Events(cases.requests), places, cases.requests.clock)
    return router


def refusals(parts: ManagerParts) -> Router:
    """Return a catch-all route that rejects unsupported Docker API paths under `/v1.NN/`.

    It must be registered after the supported routes.
    """
    router = Router(in_schema=False)

    async def refuse(request: Request, path: str) -> Response:
        """Respond with the reason why a call is not supported."""
        parts.status.check(await parts.cases.edge.principal(request))
        advice = (text for start, text in _ELSEWHERE.items() if re.match(start, path))
        message = next(advice, _CONTAINERS)
        is_inspection = request.method == "GET" and _INSPECTION.fullmatch(path)
        return json_response({"message": message}, 404 if is_inspection else 501)

    methods = ["GET", "HEAD", "POST", "PUT", "DELETE"]
    router.add_api_route("/v1.{minor:int}/{path:path}", refuse, methods=methods)
    return router
