"""The API routes that a manager serves for the web UI: search, topology, deliveries, timeline."""

from typing import Final

from strongroom.cluster.manager.feature_interfaces import FeatureRoutes, ManagerParts, Routers


def _load(parts: ManagerParts) -> Routers:
    from strongroom.cluster.features.ui.manager.routes import (
        search_routes,
        timeline_routes,
        topology_routes,
    )

    edge, requests = parts.cases.edge, parts.cases.requests
    return Routers(
        api=[
            search_routes(edge, requests),
            timeline_routes(edge, requests),
            topology_routes(edge, requests),
        ],
        local=[topology_routes(parts.local_edge, requests)],
    )


ROUTES: Final = FeatureRoutes(_load, "/v1/(search|timeline|topology|deliveries)")
