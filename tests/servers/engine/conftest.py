"""Fixtures for the tests of the storage engines."""

from pathlib import Path

import pytest

from tests.harness.servers.etcd_cluster import build_etcd_params


@pytest.fixture(params=build_etcd_params())
def program(request: pytest.FixtureRequest) -> Path:
    assert isinstance(request.param, Path)
    return request.param
