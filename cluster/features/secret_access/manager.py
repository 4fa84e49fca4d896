"""Adds the API route behind `strongroom secret access` to a manager."""

from typing import Final

from strongroom.cluster.api.router import Router
from strongroom.cluster.manager.feature_interfaces import FeatureRoutes, ManagerParts, Routers


def _load(parts: ManagerParts) -> Routers:
    from strongroom.cluster.features.secret_access.operations import AccessReport
    from strongroom.cluster.protocol.api.access import list_secret_access

    router = Router(parts.cases.edge)
    router.read(list_secret_access)(AccessReport(parts.cases.requests).read)
    return Routers([router])


ROUTES: Final = FeatureRoutes(_load, "/v1/secrets/[^/]+/access")
