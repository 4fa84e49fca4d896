"""A feature's routes appear at the first request for them, and its code is not loaded before."""

import re
import subprocess
import sys
from unittest.mock import MagicMock, Mock

import pytest

from strongroom.cluster.config import load
from strongroom.cluster.features.events.routes import event_places
from strongroom.cluster.manager.feature_interfaces import Features
from strongroom.cluster.manager.features import FEATURES
from strongroom.cluster.manager.use_cases import UseCases
from strongroom.cluster.protocol.errors import InvalidRequest
from tests.harness.components.applications import build_applications
from tests.unit.api.lab import send_request
from tests.unit.settings import MINIMAL_SETTINGS


@pytest.fixture
def cases():
    return UseCases.build(MagicMock(), "test", "m1", Mock(), Mock(), admits_managers=False)


def build_example_path(route):
    return re.sub(r"\{.*?\}", "41", route.path)


@pytest.mark.parametrize("feature", FEATURES.routes, ids=lambda feature: feature.paths)
def test_each_feature_route_lies_under_a_url_path_that_the_feature_declares(cases, feature):
    loaded = feature.load(build_applications(cases).parts)
    assert bool(loaded.join) == bool(feature.join_paths)
    for paths, routers in (
        (feature.paths, [*loaded.api, *loaded.local]),
        (feature.join_paths, loaded.join),
    ):
        examples = [build_example_path(route) for router in routers for route in router.routes]
        assert [path for path in examples if not re.match(paths, path)] == []


@pytest.mark.parametrize("create", ["create_api", "create_join_api", "create_local_api"])
def test_core_api_routes_do_not_overlap_with_the_routes_of_optional_features(cases, create):
    app = getattr(build_applications(cases), create)()
    core = list(app.routes)
    for route in core:
        app.load_deferred(build_example_path(route))
    assert len(app.routes) == len(core)
    app.load_deferred()
    added = [build_example_path(route) for route in app.routes[len(core) :]]
    assert added
    assert [path for path in added if any(route.path_regex.match(path) for route in core)] == []


async def test_feature_routes_are_loaded_once_at_first_request(cases):
    app = build_applications(cases).create_join_api()
    assert (await send_request(app, "PUT", "/v1/login")).headers["allow"] == "GET, POST"
    count = len(app.routes)
    await send_request(app, "PUT", "/v1/login")
    assert len(app.routes) == count


def test_openapi_schema_includes_routes_not_yet_loaded(cases):
    assert "/v1/login" in build_applications(cases).create_join_api().openapi()["paths"]


def test_lazily_created_objects_are_cached_separately_for_each_manager(cases):
    first, second = (build_applications(cases).parts for _ in range(2))
    assert first.create_once(event_places) is first.create_once(event_places)
    assert first.create_once(event_places) is not second.create_once(event_places)


def test_metrics_address_is_refused_if_the_metrics_feature_is_absent():
    config = load(None, {**MINIMAL_SETTINGS, "metrics_listen": "127.0.0.1:7446"})
    FEATURES.check_settings(config)
    Features().check_settings(load(None, MINIMAL_SETTINGS))
    with pytest.raises(InvalidRequest):
        Features().check_settings(config)


def test_manager_starts_without_importing_unused_features():
    code = "import sys, strongroom.cluster.manager.process; print(*sys.modules)"
    loaded = subprocess.check_output([sys.executable, "-c", code], text=True).split()
    unused = r"joserfc|sansldap|api\.docker|features\..*\.(routes|operations|check|provider)"
    assert "strongroom.cluster.features.sign_on.manager" in loaded
    assert [name for name in loaded if re.search(unused, name)] == []
    # Only etcd needs them, and they would be a tenth of the memory of a manager on SQLite.
    assert {"grpc", "google.protobuf"}.isdisjoint(loaded)
