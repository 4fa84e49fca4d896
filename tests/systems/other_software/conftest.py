"""Fixtures for a machine that runs systemd, on which a user has installed the Strongroom wheel."""

import shutil

import pytest

from tests.harness.host.booted import boot_machines
from tests.harness.host.installed import install_wheel


@pytest.fixture(scope="module")
def venv(tmp_path_factory):
    place = tmp_path_factory.mktemp("wheel")
    yield install_wheel(place).parent
    shutil.rmtree(place)


@pytest.fixture
def machine(venv):
    with boot_machines(venv, m1="10.0.0.1") as (booted,):
        yield booted
