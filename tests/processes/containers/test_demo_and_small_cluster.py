"""Run the README's demo and its small cluster side by side in a real Docker engine."""

from collections.abc import Iterator

import pytest

from tests.harness.containers import tutorial
from tests.harness.containers.example import (
    CLUSTER,
    assert_rotation_arrives,
    begin,
    connected,
    container,
    containers_of,
    end,
    follow,
    inside,
    ok,
    strongroom,
    wait_until,
)  # fmt: skip
from tests.harness.containers.machine import Machine


@pytest.fixture(scope="module")
def example() -> Iterator[None]:
    begin()
    yield
    end()


@pytest.mark.usefixtures("example")
def test_demo_tutorial_works_and_leaves_the_small_cluster_unchanged() -> None:
    containers, volumes = containers_of(CLUSTER), ok("docker volume ls -q")
    tutorial.follow_page()
    assert containers_of(CLUSTER) == containers
    assert ok("docker volume ls -q") == volumes
    assert_rotation_arrives("cluster-first")


@pytest.mark.usefixtures("example")
def test_application_reads_its_password_and_a_rotation_reaches_it() -> None:
    wait_until(connected, "the web service reads the password that the database was made with")
    admin = "cat /run/secrets/admin-password"
    before, old = container("web"), inside("web", admin)
    strongroom("secret rotate admin-password --generate password")
    assert old != ""
    assert inside("web", admin) != old
    assert container("web") == before
    web, db = container("web")[:12], container("db")[:12]
    wait_until(lambda: web in strongroom("service ps web"), "the service's container is named")
    wait_until(lambda: db in strongroom("secret where db-password"), "the database's is named")
    assert db in strongroom("node exposure node1")
    mounts = inside("db", "cat /proc/self/mountinfo").splitlines()
    (mount,) = [line for line in mounts if " /run/secrets " in line]
    assert "ro,nosuid,nodev,noexec" in mount


@pytest.mark.usefixtures("example")
def test_application_comes_back_after_a_power_cut_without_a_command() -> None:
    wait_until(connected, "the database is initialised")
    follow("small-cluster#unlock-without-a-person")
    Machine().power_cut()
    wait_until(lambda: container("web") and connected(), "the web service logs in again")
