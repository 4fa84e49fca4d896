"""The route that searches secrets, configs, services and nodes."""

from collections.abc import Sequence

from strongroom.cluster.api.edge import Edge
from strongroom.cluster.api.router import Router
from strongroom.cluster.control.operations.search import Query, Search
from strongroom.cluster.control.policy import Principal
from strongroom.cluster.protocol.api import search as api


def routes(edge: Edge, search: Search) -> Router:
    """Return the route for operators."""
    router = Router(edge)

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
