"""Fixtures for testing the built documentation sites. `make test-site` builds the sites first."""

import shutil
from pathlib import Path

import pytest

from tests.harness.browser.chromium import chromium_tab

ROOT = Path(__file__).parents[2]


@pytest.fixture(scope="session")
def root():
    return ROOT


@pytest.fixture(scope="session")
def sites(tmp_path_factory):
    """Copy the trainers' and the students' site into a folder with a space in its name."""
    if not (ROOT / "build/site-students/index.html").is_file():
        pytest.skip("the site is not built; run `make test-site`")
    place = tmp_path_factory.mktemp("sites") / "my course"
    for name in ("site", "site-students"):
        shutil.copytree(ROOT / "build" / name, place / name)
    return place


@pytest.fixture(scope="session")
def tab(tmp_path_factory):
    with chromium_tab(tmp_path_factory.mktemp("browser") / "profile") as opened:
        yield opened
