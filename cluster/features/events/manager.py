"""Registers the `/v1/events` route with a manager."""

from typing import Final

from strongroom.cluster.manager.feature_interfaces import FeatureRoutes, ManagerParts, Routers


def _load(parts: ManagerParts) -> Routers:
    from strongroom.cluster.features.events.operations import Events
    from strongroom.cluster.features.events.routes import event_places, routes

    cases = parts.cases
    return Routers([routes(cases.edge, Events(cases.requests), parts.create_once(event_places))])


ROUTES: Final = FeatureRoutes(_load, "/v1/events")
