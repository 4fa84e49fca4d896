"""The small cluster's agent and an agent on the host never empty each other's containers.

The tests share both clusters, and run in their order. The managers use the same ports, so only one
runs at a time.
"""

import os
import re

import pytest

from tests.harness.containers import guest
from tests.harness.containers.example import (
    CLUSTER,
    EXAMPLE,
    find_container,
    prepare_user,
    remove_cluster,
    remove_example,
    wait_until,
)
from tests.harness.containers.guest import START, VALUE, run_in_cluster_dir, try_in_cluster_dir
from tests.harness.containers.machine import DockerHost

NOTE = "/run/strongroom-agent/volumes-owner"
WAY = "docs/how-to/compose.md#switch-installations"
STOP = "./small-cluster stop"


@pytest.fixture(scope="module")
def host():
    """Yield a host with a stopped small cluster, whose container `app` runs on. A second cluster
    is installed on the host itself, but its agent has never run.
    """
    prepare_user()
    remove_cluster()
    guest.install_cluster()
    assert "would delete the store" in run_in_cluster_dir(STOP)
    host = DockerHost()
    host.create_cluster(starts_agent=False)
    host.ok("printf of-the-host | strongroom secret create key")
    host.ok("strongroom service create other --secret key --detach")
    yield host
    remove_example()


@pytest.mark.threat("T-230")
def test_agent_on_the_host_refuses_to_start_over_the_small_clusters_volumes(host):
    for _ in range(2):
        done = host.run("timeout 60 strongroom-agent run")
        assert done.returncode not in {0, 124}
        assert host.ok("docker ps --quiet --filter name=^app$").strip() in done.stderr
        assert WAY in done.stderr
        assert guest.read_secret() == VALUE


@pytest.mark.control("T-230", without="cluster/host/volume_owner.py::refuse_foreign_volumes")
def test_agent_would_empty_the_other_installations_containers_without_the_note(host):
    """Agents before 0.9.0 write no note. `start` then names the container, and its repair works."""
    host.ok(f"rm {NOTE}")
    host.start_agent()
    wait_until(lambda: guest.read_secret() == "", "the container has lost its file")
    host.stop_agent()
    host.stop_manager()
    repair = re.findall(r"(?m)^  ((?:strongroom|docker) .*)$", run_in_cluster_dir(START))
    assert repair[-1] == "docker restart app"
    # No compose project made `app`. Here, compose would find the lab's file, and start the lab.
    run_in_cluster_dir(*(command for command in repair if not command.endswith(" up -d")))
    assert guest.read_secret() == VALUE
    assert "lost their files" not in run_in_cluster_dir(START)


def test_agent_on_the_host_starts_once_no_running_container_uses_the_other_volumes(host):
    run_in_cluster_dir("strongroom backup create ~/small.backup", "docker stop app", STOP)
    host.start_agent()
    wait_until(lambda: host.ok(f"cat {NOTE}").startswith("host"), "the agent has started")
    done = try_in_cluster_dir(START)
    assert (done.returncode, "ready" in done.stdout) == (1, False), "its agent cannot run now"
    assert "another one runs on the host" in done.stderr
    run_in_cluster_dir(STOP)
    host.start_manager()
    host.unlock()
    file = "/run/strongroom-agent/secrets/other/key"
    wait_until(lambda: host.run(f"test -s {file}").returncode == 0, "the agent has its files")
    host.ok(
        "docker volume create --driver strongroom other\n"
        "docker run -d --name other --network none --init -v other:/run/secrets"
        f" {os.environ['BASE_IMAGE']} sleep infinity"
    )
    assert guest.read_secret("other") == "of-the-host"


@pytest.mark.threat("T-230")
def test_small_cluster_refuses_to_start_over_the_volumes_of_the_agent_on_the_host(host):
    host.stop_manager()
    host.stop_agent()
    restore = "./small-cluster restore --replace --key /mnt/usb/unlock.key ~/small.backup"
    for command in (START, restore):
        done = try_in_cluster_dir(command)
        assert done.returncode == 1
        assert re.search(rf"running containers \(other\).*{WAY}", done.stderr)
    assert find_container("m1", CLUSTER) == ""
    # Docker, or a script that starts all containers, does not ask `small-cluster`.
    agent = host.ok("docker ps --all --quiet --filter label=com.docker.compose.service=agent")
    host.ok(f"docker start {agent}")
    wait_until(lambda: WAY in host.run(f"docker logs {agent}").stderr, "the agent refuses")
    host.ok(f"docker stop {agent}")
    assert guest.read_secret("other") == "of-the-host"


def test_small_cluster_without_an_agent_starts_beside_the_agent_on_the_host(host):
    host.start_agent()
    run_in_cluster_dir(f"echo STRONGROOM_AGENTS=0 >>../../{EXAMPLE}/.env")
    assert "lost their files" not in run_in_cluster_dir(START)
    assert run_in_cluster_dir("strongroom secret ls --quiet") == "key\n"
    assert guest.read_secret("other") == "of-the-host"


def test_agent_whose_data_were_deleted_erases_its_own_former_files(host):
    run_in_cluster_dir(STOP)
    host.stop_agent()
    host.start_manager()
    host.unlock()
    host.ok(
        "rm -r /var/lib/strongroom-agent\n"
        "strongroom token create --role worker --output /run/new-token\n"
        "strongroom-agent join --manager 127.0.0.1:7444 --name anew --token-file /run/new-token"
    )
    assert guest.read_secret("other") == "of-the-host"
    host.start_agent()
    wait_until(lambda: guest.read_secret("other") == "", "the former file is erased")
