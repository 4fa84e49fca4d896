"""Fixtures for the tests that run on Debian's Docker 20.10."""

from tests.harness.containers.fixtures import *  # noqa: F403
