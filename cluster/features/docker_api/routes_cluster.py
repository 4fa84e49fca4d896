"""The routes for `docker version`, `docker info`, pings, and inspecting the swarm."""

from fastapi import Request
from starlette.responses import PlainTextResponse, Response

from strongroom import __version__
from strongroom.cluster.api.edge import Edge
from strongroom.cluster.api.manager_interfaces import StatusSource
from strongroom.cluster.control.policy import Principal
from strongroom.cluster.features.docker_api import shapes
from strongroom.cluster.features.docker_api.router import (
    API_VERSION,
    HANDSHAKE,
    MIN_API_VERSION,
    DockerRouter,
)
from strongroom.cluster.protocol.api import docker as api


def add_cluster(router: DockerRouter, edge: Edge, status: StatusSource) -> None:
    """Add the routes that describe the manager and the cluster."""

    @router.file(api.docker_ping, head=True)
    async def ping(request: Request) -> Response:
        status.check(await edge.last_known_principal(request))
        return PlainTextResponse("OK", headers=HANDSHAKE)

    @router.read_own_state(api.docker_version)
    async def version(principal: Principal) -> api.DockerVersion:
        status.check(principal)
        return {
            "Platform": {"Name": "Strongroom"},
            "Version": __version__,
            "ApiVersion": API_VERSION,
            "MinAPIVersion": MIN_API_VERSION,
            "Os": "linux",
            "Arch": "",
        }

    @router.query(api.docker_info)
    async def info(principal: Principal) -> api.DockerInfo:
        found = await status.read(principal)
        view = edge.store.view
        for table in (view.managers, view.nodes, view.node_statuses):
            table.check()  # the status omits what is damaged, and Docker's response cannot
        return shapes.info(found, __version__)

    @router.query(api.docker_inspect_swarm)
    async def inspect_swarm(principal: Principal) -> api.DockerClusterDetails:
        found = await status.read(principal)
        edge.store.view.managers.check()
        # `docker swarm join-token` prints these; a token cannot be read after its creation.
        hint = "<run: strongroom token create>"
        return {**shapes.cluster(found), "JoinTokens": {"Worker": hint, "Manager": hint}}
