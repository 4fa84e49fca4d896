"""Fixtures that connect the web UI of `strongroom ui` to a fake manager with canned responses."""

from argparse import Namespace
from functools import partial

import pytest
from jinja2 import FileSystemBytecodeCache

from strongroom.cluster.client.context_files import Context
from strongroom.cluster.features.ui import pages
from strongroom.cluster.features.ui.pages import application
from strongroom.cluster.host.system import Clock
from tests.unit.cli.fixtures import authority, context, files, home, manager, run
from tests.unit.features.ui.browser import Browser

__all__ = ["authority", "context", "files", "home", "manager", "run"]  # fixtures of the commands


@pytest.fixture(scope="session")
def compiled_templates(tmp_path_factory):
    return FileSystemBytecodeCache(tmp_path_factory.mktemp("templates"))


@pytest.fixture(autouse=True)
def compile_templates_once(compiled_templates, monkeypatch):
    """Cache the compiled templates, because compiling would take most of each test's time."""
    cached = partial(pages._Templates, bytecode_cache=compiled_templates)
    monkeypatch.setattr(pages, "_Templates", cached)


@pytest.fixture
def page(context: Context) -> Browser:
    """A fake browser connected directly to the web UI, bypassing its session and origin checks."""
    return Browser(application(Namespace(context=None), Clock()), "page")
