"""Builds a manager's FastAPI applications on mocks, so that tests can inspect their routes."""

from dataclasses import fields
from unittest.mock import AsyncMock, MagicMock, Mock

from fastapi import FastAPI

from strongroom.cluster.api.application import application
from strongroom.cluster.backup.creating import Backups
from strongroom.cluster.backup.export_copies import ExportCopies
from strongroom.cluster.manager import routes_admin
from strongroom.cluster.manager.applications import Applications, create_loopback_api
from strongroom.cluster.manager.features import FEATURES
from strongroom.cluster.manager.membership.admission import MemberRemoval, NoAdmission
from strongroom.cluster.manager.use_cases import UseCases
from strongroom.cluster.protocol.admin import State


def _create_uninitialised(kind: type):
    """Return an instance without calling `__init__`, so that routes can bind to its methods."""
    return object.__new__(kind)


def build_applications(cases: UseCases, **given) -> Applications:
    """Build a manager's HTTP applications around its business logic, `cases`.

    All other dependencies are stubs, unless they are passed as keyword arguments.
    """
    parts = {field.name: Mock() for field in fields(Applications)} | {
        "cases": cases,
        "monitor": FEATURES.monitor(Mock(), lambda: State.SERVING, lambda: (True, "")),
        "status": Mock(requests=cases.requests, managers=AsyncMock(return_value=[])),
        "membership": NoAdmission(),
        "member_removal": _create_uninitialised(MemberRemoval),
        "backups": _create_uninitialised(Backups),
        "export_copies": _create_uninitialised(ExportCopies),
    }
    return Applications(**parts | given)


def _build_on_mocks() -> Applications:
    cases = UseCases.build(MagicMock(), "test", "m1", Mock(), Mock(), admits_managers=False)
    return build_applications(cases)


def build_mocked_local_api() -> FastAPI:
    """Return the application for the admin socket's paths below `/v1`, built on mocks."""
    local = _build_on_mocks().create_local_api()
    local.load_deferred()
    return local


def build_mocked_applications() -> dict[str, FastAPI]:
    """Return each listener's FastAPI application, built on mocks for inspecting its routes."""
    applications = _build_on_mocks()
    admin_routers = (routes_admin.routes, *FEATURES.admin_routes)
    listeners = {
        "api": applications.create_api(),
        "join": applications.create_join_api(),
        "metrics": create_loopback_api(applications.monitor),
        "admin": application("admin", *(create(Mock()) for create in admin_routers)),
    }
    for listener in listeners.values():
        listener.load_deferred()
    return listeners
