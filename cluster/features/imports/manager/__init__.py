"""The manager's side of `secret import`.

Each imported value is stored with a keyed digest, called its *mark*. A later import compares marks
to find out which values are unchanged.
"""

from typing import Final

from strongroom.cluster.manager.feature_interfaces import FeatureRoutes, ManagerParts, Routers


def _load(parts: ManagerParts) -> Routers:
    from strongroom.cluster.features.imports.manager.operations import Imports
    from strongroom.cluster.features.imports.manager.routes import routes

    cases = parts.cases
    return Routers([routes(cases.edge, Imports(cases.requests, cases.secrets))])


ROUTES: Final = FeatureRoutes(_load, "/v1/imports")
