"""The routes `/v1/search`, `/v1/timeline`, `/v1/topology` and `/v1/deliveries`."""

from collections.abc import Sequence

from strongroom.cluster.api.edge import Edge
from strongroom.cluster.api.router import Router
from strongroom.cluster.control.policy import Principal
from strongroom.cluster.control.requests import Requests
from strongroom.cluster.features.ui.manager.deliveries import Deliveries
from strongroom.cluster.features.ui.manager.primary_history import HistoryReader
from strongroom.cluster.features.ui.manager.search import Query, Search
from strongroom.cluster.features.ui.manager.topology import TopologyReader
from strongroom.cluster.protocol.api import search as api
from strongroom.cluster.protocol.api.exposure import list_deliveries
from strongroom.cluster.protocol.api.timeline import show_timeline
from strongroom.cluster.protocol.api.topology import show_topology


def search_routes(edge: Edge, requests: Requests) -> Router:
    """Return a router that serves `/v1/search`."""
    router, search = Router(edge), Search(requests)

    @router.read(api.search_objects)
    async def search_objects(
        principal: Principal,
        *,
        kind: api.SearchKind = "secret",
        contains: str = "",
        label: Sequence[str] = (),
        attention: bool = False,
        sort: api.SearchOrder = "name",
        reverse: bool = False,
        skip: int = 0,
        limit: int = api.MAX_RESULTS,
    ) -> api.SearchResult:
        query = Query(contains, label, attention, sort, reverse, skip, limit)
        return search.find(principal, kind, query)

    return router


def topology_routes(edge: Edge, requests: Requests) -> Router:
    """Return a router that serves `/v1/topology` and `/v1/deliveries`."""
    router = Router(edge)
    router.read(show_topology)(TopologyReader(requests).read)
    router.read(list_deliveries)(Deliveries(requests).matrix)
    return router


def timeline_routes(edge: Edge, requests: Requests) -> Router:
    """Return a router that serves `/v1/timeline`, the history of a secret's primary versions."""
    router = Router(edge)
    router.read(show_timeline)(HistoryReader(requests).read)
    return router
