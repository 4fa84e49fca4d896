"""Attaches Docker's API to a manager."""

from typing import Final

from strongroom.cluster.manager.feature_interfaces import FeatureRoutes, ManagerParts, Routers


def _load(parts: ManagerParts) -> Routers:
    from strongroom.cluster.features.docker_api.routes import PREFIXES, refusals, routes

    return Routers([*(routes(prefix, parts) for prefix in PREFIXES), refusals(parts)])


ROUTES: Final = FeatureRoutes(
    _load, r"/(v1\.|_ping|version|info|swarm|secrets|configs|nodes|services|tasks|events)"
)
