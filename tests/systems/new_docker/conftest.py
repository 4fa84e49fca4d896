"""Tests that need Docker 26 or later: set ENGINE_SUITE=forky."""

from tests.harness.containers.fixtures import *  # noqa: F403
