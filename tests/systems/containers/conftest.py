"""Configuration for the tests that run in Debian's Docker 20.10."""

from tests.harness.containers.fixtures import *  # noqa: F403
