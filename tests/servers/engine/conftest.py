"""Fixtures of the engine tests."""

from pathlib import Path

import pytest

from tests.harness.servers.etcd_cluster import binary_params


@pytest.fixture(params=binary_params())
def program(request: pytest.FixtureRequest) -> Path:
    assert isinstance(request.param, Path)
    return request.param
