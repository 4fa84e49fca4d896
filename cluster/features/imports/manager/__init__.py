"""The manager's side of `secret import`.

A manager compares a file's values with the stored ones, and says which are unchanged, edited or
stale (`entries`). It then stores the new values in batches (`operations`).
"""

from typing import Final

from strongroom.cluster.manager.feature_interfaces import FeatureRoutes, ManagerParts, Routers


def _load(parts: ManagerParts) -> Routers:
    from strongroom.cluster.features.imports.manager.operations import Imports
    from strongroom.cluster.features.imports.manager.routes import routes

    cases = parts.cases
    return Routers([routes(cases.edge, Imports(cases.requests, cases.secrets))])


ROUTES: Final = FeatureRoutes(_load, "/v1/imports")
