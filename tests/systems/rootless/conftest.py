"""Tests that need a rootless Docker: set ENGINE_SUITE=forky and ROOTLESS=yes."""

from tests.harness.containers.fixtures import *  # noqa: F403
