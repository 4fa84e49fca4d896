"""Adds the Vault-compatible API routes to a manager."""

from typing import Final

from strongroom.cluster.manager.feature_interfaces import FeatureRoutes, ManagerParts, Routers


def _load(parts: ManagerParts) -> Routers:
    from strongroom.cluster.features.vault_api.routes import routes

    return Routers([routes(parts.cases.edge, parts.cases.secrets)])


ROUTES: Final = FeatureRoutes(_load, r"/v1/(secret|sys)\b")
