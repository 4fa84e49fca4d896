"""Run the README's demo and its small cluster side by side in a real Docker engine."""

from collections.abc import Iterator

import pytest

from tests.harness.containers import tutorial
from tests.harness.containers.example import (
    CLUSTER,
    assert_rotation_arrives,
    find_container,
    is_web_connected,
    list_project_containers,
    remove_example,
    run_in_container,
    run_manual_section,
    run_strongroom,
    run_successfully,
    start_example,
    wait_until,
)  # fmt: skip
from tests.harness.containers.machine import DockerHost


@pytest.fixture(scope="module")
def example() -> Iterator[None]:
    start_example()
    yield
    remove_example()


@pytest.mark.usefixtures("example")
def test_demo_tutorial_works_without_affecting_another_cluster_on_the_same_docker() -> None:
    containers, volumes = list_project_containers(CLUSTER), run_successfully("docker volume ls -q")
    tutorial.follow_page()
    assert list_project_containers(CLUSTER) == containers
    assert run_successfully("docker volume ls -q") == volumes
    assert_rotation_arrives("cluster-first")


@pytest.mark.usefixtures("example")
def test_container_gets_its_rotated_password_without_being_recreated() -> None:
    wait_until(
        is_web_connected, "the web service reads the password that the database was made with"
    )
    admin = "cat /run/secrets/admin-password"
    before, old = find_container("web"), run_in_container("web", admin)
    run_strongroom("secret rotate admin-password --generate password")
    assert old != ""
    assert run_in_container("web", admin) != old
    assert find_container("web") == before
    web, db = find_container("web")[:12], find_container("db")[:12]
    wait_until(lambda: web in run_strongroom("service ps web"), "the service's container is named")
    wait_until(lambda: db in run_strongroom("secret where db-password"), "the database's is named")
    assert db in run_strongroom("node exposure node1")
    mounts = run_in_container("db", "cat /proc/self/mountinfo").splitlines()
    (mount,) = [line for line in mounts if " /run/secrets " in line]
    assert "ro,nosuid,nodev,noexec" in mount


@pytest.mark.usefixtures("example")
def test_application_restarts_automatically_after_a_power_cut() -> None:
    wait_until(is_web_connected, "the database is initialised")
    run_manual_section("small-cluster#unlock-without-a-person")
    DockerHost().power_cut()
    wait_until(
        lambda: find_container("web") and is_web_connected(), "the web service logs in again"
    )
