"""Adds the API route behind `strongroom service logs` to a manager."""

from typing import Final

from strongroom.cluster.manager.feature_interfaces import FeatureRoutes, ManagerParts, Routers


def _load(parts: ManagerParts) -> Routers:
    from strongroom.cluster.dispatcher.log_calls import NodeLogs
    from strongroom.cluster.features.service_logs.operations import ServiceLogs
    from strongroom.cluster.features.service_logs.routes import routes

    cases = parts.cases
    return Routers([routes(cases.edge, ServiceLogs(cases.requests, NodeLogs(cases.presence)))])


ROUTES: Final = FeatureRoutes(_load, "/v1/services/[^/]+/logs")
