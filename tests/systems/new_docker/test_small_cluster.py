"""The small cluster works with containerd's image store, BuildKit and a USB stick in /run/media.

The tests share one cluster, and run in their order.
"""

import os
import re
from pathlib import Path

import pytest

from tests.harness.containers.example import (
    CLUSTER,
    HERE,
    HOME,
    LAB,
    READER,
    ROOT,
    SMALL_CLUSTER,
    find_container,
    prepare_user,
    read_section_commands,
    remove_example,
    run_on_host,
    run_successfully,
    wait_until,
)
from tests.harness.containers.machine import DockerHost

CONTAINERD_STORE = ROOT / "etc/containerd-store"
STICK = "/run/media/ada/stick"
KEY = f"{STICK}/unlock.key"
START = f"small-cluster start --key {KEY}"
BUILD = "printf 'FROM %s\\nLABEL app=shop' $BASE_IMAGE | docker build -q -t postgres:17 -"


def type_in(*commands):
    """Run commands in the test user's home directory, and return their combined output."""
    scripts = (LAB / SMALL_CLUSTER).relative_to(ROOT)
    first = f"PATH=/{scripts}:$PATH; unset DOCKER_BUILDKIT COMPOSE_DOCKER_CLI_BUILD; exec 2>&1"
    return run_successfully("\n".join([first, *commands]), directory=HERE)


def plug_in():
    content = Path(os.environ["STRONGROOM_MEMORY"]) / "desktop-stick"
    run_successfully(
        f"install -d -o {READER} {content} {STICK}; mount --bind {content} {STICK}", as_root=True
    )


def read_state():
    status = f"docker exec {find_container('m1', CLUSTER)} strongroom status --admin-socket --quiet"
    return run_on_host(status).stdout.strip()


def has_secret():
    return run_on_host("docker exec shop cat /run/secrets/db-password").stdout == "value"


@pytest.fixture(scope="module", autouse=True)
def cluster():
    machine = DockerHost()
    machine.ok(f"docker save -o /srv/base.tar {os.environ['BASE_IMAGE']}")
    CONTAINERD_STORE.touch()
    machine.remove()
    assert "io.containerd.snapshotter" in machine.ok("docker info")
    machine.ok("docker load -i /srv/base.tar; rm /srv/base.tar")
    prepare_user()
    # ssh-keygen needs an account. Only the engine's machine sees this mount.
    account = f"ada:x:{READER}:{READER}::{HOME}:/bin/sh\n"
    (HERE / "passwd").write_text(Path("/etc/passwd").read_text() + account)
    machine.ok(f"mount --bind {HOME}/passwd /etc/passwd")
    plug_in()
    type_in(f"{START} --unlock file")
    yield
    machine.ok("umount /etc/passwd")
    CONTAINERD_STORE.unlink()
    remove_example()


@pytest.mark.parametrize("flags", ["", "--unlock file"])
def test_starting_a_running_cluster_again_recreates_no_container(flags):
    before = type_in("docker ps --all --format '{{.Names}} {{.ID}}'")
    printed = type_in(f"{START} {flags}")
    assert type_in("docker ps --all --format '{{.Names}} {{.ID}}'") == before, printed
    assert "small-cluster: ready" in printed
    assert "sees all of" not in printed


def test_cli_wrapper_can_sign_an_image_check_it_and_withdraw_the_signature():
    type_in(
        BUILD,
        "printf value | strongroom secret create db-password -",
        "strongroom service create db --secret db-password --label app=shop",
    )
    signers = read_section_commands("signed-images#name-the-signers")
    type_in(*signers[:3], "strongroom context use rita --manager 127.0.0.1:7443", *signers[3:])
    type_in(
        *read_section_commands("signed-images#sign-then-require-it"),
        BUILD,
        "strongroom image check postgres:17 --service db",
        "docker volume create --driver strongroom db",
        "docker run -d --name shop --network none -v db:/run/secrets postgres:17 sleep infinity",
    )
    assert has_secret()
    type_in("strongroom image withdraw postgres:17 --yes")
    wait_until(lambda: not has_secret(), "the wipe")
    type_in(*read_section_commands("signed-images#without-docker-or-ssh-keygen"))
    wait_until(has_secret, "the files return")
    type_in("docker rm -f shop")


@pytest.mark.parametrize(
    ("option", "event"), [("signal=HUP", "signal"), ("on-change-restart=true", "start")]
)
def test_containerised_agent_notifies_only_the_containers_that_mount_the_changed_volume(
    option, event
):
    program = (
        'say() { echo $1 $(cat /run/secrets/key 2>/dev/null); }; trap "say signal" HUP;'
        " trap exit TERM; say start; sleep 3000 & while :; do wait; done"
    )
    mount = f"-v {event}:/run/secrets"
    users = {"app": mount, "host-pid": f"{mount} --pid host", "init": "--volumes-from app --init"}
    others = {"monitor": "-v /:/hostfs:ro", "exporter": "-v /:/hostfs:ro,rslave --pid host"}
    type_in(
        f"printf first | strongroom secret create {event} -",
        f"strongroom service create {event} --secret source={event},target=key",
        f"docker volume create --driver strongroom --opt {option} {event}",
    )
    for name, flags in (users | others).items():
        type_in(f"docker run -d --name {name} --network none {flags} $BASE_IMAGE sh -c '{program}'")
    expected = dict.fromkeys(users, "start first\n") | dict.fromkeys(others, "start\n")

    def is_as_expected():
        return {name: type_in(f"docker logs {name}") for name in expected} == expected

    wait_until(is_as_expected, "the programs run")
    for value in ("second", "third"):
        type_in(f"printf {value} | strongroom secret rotate {event} - --timeout 3m")
        for name in users:
            expected[name] += f"{event} {value}\n"
        wait_until(is_as_expected, f"only the volume's containers print {value}")
    type_in(f"docker rm -f {' '.join(expected)}")


@pytest.mark.threat("T-206")
def test_usb_stick_inserted_after_boot_unlocks_the_manager():
    DockerHost().power_cut()
    wait_until(lambda: read_state() == "locked", "the manager is back")
    wait_until(lambda: find_container("unlocker", CLUSTER), "the unlocker is back")
    seen = run_successfully(f"docker exec {find_container('unlocker', CLUSTER)} find /host")
    assert seen.split() == ["/host", "/host/run", "/host/run/media"]
    plug_in()
    wait_until(lambda: read_state() == "serving", "the manager unlocks itself")


def test_restored_cluster_is_not_reported_ready_until_an_admin_readmits_its_node():
    type_in("strongroom backup create /mnt/backups")
    for command in (f"small-cluster restore --key {KEY} --replace /mnt/backups/*", START):
        printed = type_in(command)
        (admit,) = re.findall(r"strongroom node admit.*", printed)
        assert not re.search(r"\bready\b", printed), printed
    wait_until(lambda: run_on_host(admit).returncode == 0, "the node calls")
    assert "small-cluster: ready" in type_in(START)


def test_rerunning_the_start_command_makes_auto_unlock_use_a_replaced_key_file():
    status = "strongroom status --format json || true"
    type_in(f"strongroom key unlock rotate first --output {KEY}.new", f"mv {KEY}.new {KEY}")
    assert "unlock_key_invalid" in type_in(status)
    assert "unlock_key_invalid" not in type_in(f"{START} --unlock file", status)


def test_enabling_auto_unlock_warns_if_a_container_would_see_the_whole_run_directory():
    place = f"install -D -o {READER} -m 0600 {KEY} /run/keys/unlock.key"
    run_successfully(place, as_root=True)
    printed = type_in("small-cluster start --key /run/keys/unlock.key --unlock file")
    assert "sees all of /run" in printed
    DockerHost().power_cut()
    wait_until(lambda: read_state() == "locked", "the manager is back")
    plug_in()
    run_successfully(place, as_root=True)
    wait_until(lambda: read_state() == "serving", "the manager unlocks itself")
    assert "sees all of" not in type_in(f"{START} --unlock file")
