"""The small cluster never slows Docker down for other projects, even when locked or stopped.

While the agent is stopped, a stand-in container responds to Docker's volume plugin requests. The
tests share one cluster, and run in their order.
"""

import json
import os
import re
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.harness.containers import guest, neighbour
from tests.harness.containers.example import (
    CLUSTER,
    find_container,
    list_project_containers,
    prepare_user,
    read_section_commands,
    remove_cluster,
    remove_example,
    run_successfully,
    wait_until,
)
from tests.harness.containers.guest import (
    RUN,
    STAND_IN,
    START,
    VALUE,
    run_in_cluster_dir,
    try_in_cluster_dir,
)
from tests.harness.containers.machine import PLUGIN_SOCKET
from tests.harness.containers.neighbour import expect_no_retry

IMAGE = os.environ.get("BASE_IMAGE")


@pytest.fixture(scope="module", autouse=True)
def cluster():
    prepare_user()
    remove_cluster()
    guest.install_cluster()
    yield
    remove_example()


def stop_cluster():
    return run_in_cluster_dir(*read_section_commands("small-cluster#stop"))


def wait_until_stand_in_has_gone():
    wait_until(lambda: STAND_IN not in guest.list_containers(), "the stand-in has gone")


def test_running_cluster_does_not_slow_down_docker():
    neighbour.assert_undisturbed()


def test_locked_cluster_does_not_slow_down_docker():
    guest.wait_until_locked()
    neighbour.assert_undisturbed()
    run_in_cluster_dir(START)
    guest.wait_for_secret()


def test_no_placeholder_volume_plugin_remains_while_the_agent_is_running():
    assert STAND_IN not in run_in_cluster_dir("./small-cluster compose stop operator")
    wait_until_stand_in_has_gone()


def test_stopping_the_cluster_starts_a_separate_unprivileged_placeholder_volume_plugin():
    run_in_cluster_dir("docker volume create --driver strongroom --opt service=app unused")
    with expect_no_retry():
        assert STAND_IN in stop_cluster()
        assert STAND_IN in stop_cluster()
    assert guest.read_secret() == VALUE
    assert list_project_containers(CLUSTER) == set()
    (stand_in,) = json.loads(run_in_cluster_dir(f"docker inspect {STAND_IN}"))
    assert [mount["Source"] for mount in stand_in["Mounts"]] == ["/run/docker/plugins"]
    assert stand_in["HostConfig"]["NetworkMode"] == "none"
    status = run_in_cluster_dir(f"docker exec {STAND_IN} cat /proc/1/status")
    assert set(re.findall(r"Cap\w+:\s+(\w+)", status)) == {"0" * 16}


@pytest.mark.threat("T-220")
def test_container_with_a_secret_volume_cannot_start_while_the_cluster_is_stopped():
    with expect_no_retry():
        for volume in ("app", "unused"):
            run_in_cluster_dir(f"docker volume inspect {volume}")
            done = try_in_cluster_dir(
                f"docker run --rm --network none -v {volume}:/files {IMAGE} echo ran"
            )
            assert done.stdout == ""
            assert "small-cluster start" in done.stderr
        assert try_in_cluster_dir("docker restart app").returncode != 0
        run_in_cluster_dir(START)
    guest.wait_for_secret()
    wait_until_stand_in_has_gone()


def test_container_waits_for_a_returning_agent_without_delaying_other_projects():
    agent = find_container("agent", CLUSTER)
    read = f"{RUN} --rm --name reader {IMAGE} cat /run/secrets/key"
    with expect_no_retry(), ThreadPoolExecutor() as pool:
        run_in_cluster_dir("./small-cluster compose stop agent")
        reader = pool.submit(run_in_cluster_dir, read)
        # The stand-in serves one request at a time, so a second socket is a request that waits.
        sockets = f"docker exec {STAND_IN} find /proc/1/fd -lname 'socket:*'"
        wait_until(lambda: len(run_in_cluster_dir(sockets).split()) > 1, "the mount waits")
        run_in_cluster_dir("docker volume create new", "docker volume rm new", "docker volume ls")
        assert not reader.done()
        run_in_cluster_dir(f"docker start {agent}")
        assert reader.result() == VALUE
        wait_until_stand_in_has_gone()
        released = ("./small-cluster compose stop agent", f"docker start {agent}", read)
        assert run_in_cluster_dir(*released).endswith(VALUE)


def test_stopped_cluster_does_not_slow_down_docker():
    stop_cluster()
    neighbour.assert_undisturbed()
    assert run_in_cluster_dir("docker ps --quiet") == ""
    assert STAND_IN not in guest.list_containers()
    for command in ("status", "unlock < /mnt/usb/unlock.key"):
        done = try_in_cluster_dir(f"strongroom {command}")
        assert done.returncode == 5
        assert done.stdout == ""
        assert "small-cluster start --key FILE" in done.stderr.splitlines()[-1]
    run_in_cluster_dir(read_section_commands("compose#after-a-restart")[0])
    guest.wait_for_secret()


def test_killed_agent_slows_down_docker_until_the_cluster_is_stopped_properly():
    run_in_cluster_dir(f"docker kill {find_container('agent', CLUSTER)}")
    with pytest.raises(AssertionError, match="retrying in"), expect_no_retry():
        neighbour.time_command("docker volume ls")
    with expect_no_retry():
        stop_cluster()
        neighbour.use_docker()
    assert "small-cluster start" in try_in_cluster_dir(f"{RUN} --rm {IMAGE} true").stderr


@pytest.mark.control("T-220", without="packaging/small-cluster/stand_in.py")
def test_docker_mounts_an_empty_volume_if_the_plugin_reports_a_secret_volume_as_missing():
    list_files = f"docker run --rm --network none -v unused:/files {IMAGE} ls /files"
    assert try_in_cluster_dir(list_files).returncode != 0
    run_in_cluster_dir(f"docker kill --signal HUP {STAND_IN}")
    wait_until(
        lambda: "empty" in run_in_cluster_dir(f"docker logs {STAND_IN}"), "it denies all volumes"
    )
    assert run_in_cluster_dir(list_files) == ""
    run_in_cluster_dir("docker volume rm unused", START)


@pytest.mark.parametrize("remedy", [START, "./small-cluster stop"])
def test_starting_or_stopping_the_cluster_unblocks_docker_if_the_agent_container_is_paused(remedy):
    run_in_cluster_dir(f"docker pause {find_container('agent', CLUSTER)}", remedy)
    with expect_no_retry():
        assert "app" in run_in_cluster_dir("timeout 50 docker volume ls --quiet").split()


def test_stopping_the_cluster_deletes_a_plugin_socket_left_by_a_killed_agent():
    run_in_cluster_dir("docker rm --force app", "docker rm --force $(docker ps --all --quiet)")
    run_successfully(f"test -S {PLUGIN_SOCKET}", as_root=True)
    printed = stop_cluster()
    assert "small-cluster start --key FILE" in printed
    assert "restart Docker" in printed
    run_successfully(f"test ! -e {PLUGIN_SOCKET}", as_root=True)
    earlier = len(neighbour.list_retries())
    run_in_cluster_dir(START)
    assert len(neighbour.list_retries()) - earlier <= 4, "only the search for the cluster waits"
    guest.start_application()
    assert guest.read_secret() == VALUE


def test_deleting_and_restoring_the_cluster_does_not_slow_down_docker():
    run_in_cluster_dir("strongroom backup create /mnt/backups")
    with expect_no_retry(), ThreadPoolExecutor() as pool:
        assert STAND_IN in run_in_cluster_dir(
            "./small-cluster compose down --volumes --remove-orphans"
        )
        assert guest.read_secret() == VALUE
        assert "app" in run_in_cluster_dir("docker volume ls --quiet").split()
        restore = pool.submit(run_in_cluster_dir, read_section_commands("small-cluster#restore")[0])
        while not restore.done():
            neighbour.use_docker()
        assert "docker restart app" in restore.result()
    run_in_cluster_dir("docker volume create --driver strongroom app", "docker restart app")
    assert guest.read_secret() == VALUE
    neighbour.assert_undisturbed()
