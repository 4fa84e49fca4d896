"""A manager's applications without a manager behind them: for looking at their routes."""

from dataclasses import fields
from unittest.mock import Mock

from fastapi import FastAPI

from strongroom.cluster.api import routes_audit, routes_metrics
from strongroom.cluster.api.application import application
from strongroom.cluster.manager import routes_admin
from strongroom.cluster.manager.applications import Applications


def unconnected_applications() -> dict[str, FastAPI]:
    """Return new applications by their listener; their handlers cannot run."""
    applications = Applications(**{field.name: Mock() for field in fields(Applications)})
    admin_routers = (routes_admin.routes, routes_admin.doctor_routes, routes_audit.archive_routes)
    return {
        "api": applications.create_api(),
        "join": applications.create_join_api(),
        "metrics": application("metrics", routes_metrics.local_routes(Mock(), Mock())),
        "admin": application("admin", *(create(Mock()) for create in admin_routers)),
    }
