"""The page of `strongroom ui` in front of a manager with canned answers."""

from argparse import Namespace

import pytest

from strongroom.cluster.client.context_files import Context
from strongroom.cluster.features.ui.pages import application
from strongroom.cluster.system import Clock
from tests.unit.cli.conftest import authority, context, files, home, manager, run
from tests.unit.features.ui.browser import Browser

__all__ = ["authority", "context", "files", "home", "manager", "run"]  # fixtures of the commands


@pytest.fixture
def page(context: Context) -> Browser:
    """A browser that is past the guard."""
    return Browser(application(Namespace(context=None), Clock()), "page")
