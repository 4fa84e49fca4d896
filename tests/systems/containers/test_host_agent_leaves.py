"""The manual's steps keep Docker fast after the host's agent is stopped or uninstalled.

The tests use real systemd and Docker, and check Docker's log and the mount table.
"""

import re
import shutil

import pytest

from tests.harness.containers.booted_engine import CONTAINER, boot_docker_machine, find_retries
from tests.harness.documentation.how_to_pages import SETUP, read_page_commands
from tests.harness.host.installed import install_wheel
from tests.systems.other_software.setup_steps import VALUE, deliver

CREATE_VOLUME = "docker volume create --driver strongroom --opt service=web"
NEIGHBOUR = (
    f"docker volume ls && docker run --rm -v new:/new {CONTAINER} true && docker volume rm new"
)
RESTART = "sudo systemctl restart docker"
CURE = "troubleshoot#docker-is-slow-after-an-uninstall"


@pytest.fixture(scope="module")
def venv(tmp_path_factory):
    place = tmp_path_factory.mktemp("wheel")
    yield install_wheel(place).parent
    shutil.rmtree(place)


@pytest.fixture
def host(venv):
    """Yield a Docker host with Strongroom installed, on which the container `app` has a secret
    mounted. The host also has a volume named `data`, which does not belong to Strongroom.
    """
    with boot_docker_machine(venv) as host:
        host.ok(f"docker run --rm -v data:/data {CONTAINER} touch /data/precious")
        host.ok(f"{SETUP} --unlock person --docker --unlock-key-file /root/first.key")
        deliver(host)
        host.ok(f"{CREATE_VOLUME} secrets")
        host.ok(f"docker run -d --name app -v secrets:/run/secrets {CONTAINER} sleep infinity")
        assert read_secret(host) == VALUE
        assert list_mounts(host)
        yield host


def read_secret(host):
    return host.run("docker exec app cat /run/secrets/db-password").stdout


def list_mounts(host):
    return re.findall(".*/run/strongroom.*", host.ok("cat /proc/mounts"))


def type_commands(host, commands):
    for command in commands:
        host.ok(command)


def assert_only_neighbours_remain(host, *volumes):
    assert not find_retries(host, NEIGHBOUR, RESTART, NEIGHBOUR)
    assert not list_mounts(host)
    assert not host.run("sudo find /run/docker /etc/docker -name 'strongroom.*'").stdout
    assert "strongroom" not in host.ok("docker info -f '{{.Plugins.Volume}}'")
    assert host.ok("docker volume ls -q").split() == list(volumes)
    for volume in volumes:
        host.ok(f"docker run --rm -v {volume}:/data {CONTAINER} test -e /data/precious")


def test_uninstall_leaves_no_secret_mount_and_does_not_slow_down_docker(host):
    commands = read_page_commands("install#uninstall")
    host.ok(f"{CREATE_VOLUME} unused && docker stop app")
    refusal = host.run(commands[0]).stderr.decode()
    (container,) = re.findall(r"volume is in use - \[(\w+)\]", refusal)
    host.ok(f"docker rm {container}")
    assert not find_retries(host, *commands)
    assert_only_neighbours_remain(host, "data")


def test_uninstalling_the_agent_refers_to_working_instructions_for_cleaning_up_docker(host):
    assert "install.md#uninstall" in host.ok("sudo strongroom setup --remove --dry-run 2>&1")
    assert CURE.replace("#", ".md#") in host.ok("sudo strongroom setup --remove 2>&1")
    list_containers, *commands = read_page_commands(CURE)
    host.ok(f"docker create --name strongroom -v data:/data {CONTAINER} true")
    assert host.ok(list_containers).split() == ["/app", "strongroom"]
    host.ok("docker rm -f app")
    type_commands(host, commands)
    assert_only_neighbours_remain(host, "data")


def test_documented_removal_of_leftover_secret_volumes_spares_ordinary_docker_volumes(host):
    host.ok(f"{CREATE_VOLUME} reused && docker rm -f app")
    # Up to 0.7.0, the unit left its socket behind, as a killed agent in a container does.
    socket = "/run/docker/plugins/strongroom.sock"
    host.ok(f"sudo ln {socket} /run/dead && sudo strongroom setup --remove")
    host.ok(f"sudo rm -rf /var/lib/strongroom-agent {socket} && sudo mv /run/dead {socket}")
    assert find_retries(host, RESTART)
    host.ok("docker volume create --driver local reused")
    host.ok(f"docker run --rm -v reused:/data {CONTAINER} touch /data/precious")
    _, *commands, replace, remove = read_page_commands(CURE)
    type_commands(host, commands)
    assert host.ok(replace).split() == ["secrets"]
    host.ok(remove)
    type_commands(host, [*commands, replace, remove])  # a second time does no harm
    assert_only_neighbours_remain(host, "data", "reused")


def test_both_documented_fixes_for_a_stopped_agent_make_docker_fast_again(host):
    commands = read_page_commands("troubleshoot#docker-is-slow-while-the-agent-is-stopped")
    start_again, keep_stopped = commands[:2], commands[2:]
    assert not find_retries(host, "sudo systemctl stop strongroom-agent", NEIGHBOUR)
    # The agent responds to Docker before it tells systemd that it is ready.
    host.ok("timeout 30 sh -c 'until systemctl is-active strongroom-agent; do sleep 0.2; done'")

    host.ok("sudo systemctl stop strongroom-agent-docker.socket strongroom-agent")
    assert find_retries(host, "sudo systemctl start strongroom-agent", "docker volume ls")
    assert not find_retries(host, *start_again, NEIGHBOUR)
    assert read_secret(host) == VALUE

    type_commands(host, keep_stopped)
    assert not find_retries(host, NEIGHBOUR, RESTART, NEIGHBOUR)
    assert host.run("docker start app").returncode != 0
    assert not find_retries(host, *start_again, "docker start app", NEIGHBOUR)
    assert read_secret(host) == VALUE
