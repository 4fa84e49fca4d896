"""Fixtures for `compose adopt`: the real compose, and a manager with canned responses."""

import pytest

from tests.harness.clients.config_readers import build_path_with_compose
from tests.unit.cli.fixtures import (
    admin,
    authority,
    context,
    files,
    home,
    manager,
    run,
    second_manager,
)

__all__ = ["admin", "authority", "context", "files", "home", "manager", "run", "second_manager"]


@pytest.fixture
def with_compose(tmp_path_factory, monkeypatch):
    monkeypatch.setenv("PATH", build_path_with_compose(tmp_path_factory.mktemp("bin")))
