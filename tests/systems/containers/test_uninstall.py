"""`small-cluster uninstall` leaves the machine as it was, and applications keep their passwords."""

import os
import re
import shlex

import pytest

from tests.harness.containers import guest, neighbour
from tests.harness.containers.example import (
    HERE,
    HOME,
    LAB,
    ROOT,
    TWO_COMPOSES,
    prepare_user,
    read_section_commands,
    read_start_commands,
    remove_cluster,
    remove_example,
    run_successfully,
    wait_until,
)
from tests.harness.containers.guest import STAND_IN, VALUE, run_in_cluster_dir, try_in_cluster_dir
from tests.harness.containers.machine import DockerHost
from tests.harness.containers.neighbour import expect_no_retry
from tests.harness.containers.shop import DIRECTORY, FIRST_PASSWORD, WEB, Shop
from tests.harness.documentation.how_to_pages import PAGES
from tests.harness.documentation.pages import read_section

UNINSTALL = "./small-cluster uninstall --yes"
IMAGES = ("manager", "bootstrap", "agent", "app")
SPEC = ROOT / "etc/docker/plugins/strongroom.spec"
INVENTORY = f"""
docker ps --all --format 'container {{{{.Names}}}}'
docker volume ls --format 'volume {{{{.Name}}}}'
docker network ls --format 'network {{{{.Name}}}}'
docker image ls --filter dangling=false --format 'image {{{{.Repository}}}}'
sed -n 's/.* - tmpfs strongroom/mount /p' /proc/1/mountinfo
find {HOME} /run/strongroom* /run/docker/plugins /proc/1/root/etc/docker . 2>/dev/null || true
"""
# Kills the script, whose process id is in SCRIPT, after the Docker command that matches LAST.
INTERRUPTING_DOCKER = f"""#!/bin/sh
{HOME}/bin/docker "$@" || exit
case "$*" in $LAST) kill -KILL $SCRIPT ;; esac
"""


@pytest.fixture(autouse=True)
def clean_engine(images):
    """Untag the Strongroom images during a test, but keep their layers so that builds stay fast."""
    prepare_user()
    remove_cluster()
    run_successfully("mkdir ~/.config ~/.cache")
    (ROOT / "etc/docker").mkdir(exist_ok=True)
    for name in IMAGES:
        run_successfully(
            f"docker tag strongroom-{name} saved-{name}; docker image rm strongroom-{name}"
        )
    yield
    for name in IMAGES:
        run_successfully(f"docker tag saved-{name} strongroom-{name}; docker image rm saved-{name}")
    remove_example()


def take_inventory():
    """List Docker's objects, Strongroom's mounts, and the files in directories that Strongroom
    writes to.
    """
    return set(run_successfully(INVENTORY, as_root=True).splitlines())


def list_additions(before):
    """Return the Docker objects, mounts and files that exist now but are not in the earlier
    inventory `before`. Backup files and key files are ignored.
    """
    return {item for item in take_inventory() - before if not item.endswith((".backup", ".key"))}


def list_mounts():
    return {item for item in take_inventory() if item.startswith("mount :")}


def reply_on_a_terminal(command, reply):
    return try_in_cluster_dir(
        f"echo {reply} | SHELL=/bin/sh script -qec {shlex.quote(command)} /dev/null"
    )


def assert_nothing_is_left(before, printed):
    """Assert that uninstalling Strongroom left nothing on the machine beyond the earlier inventory
    `before`, apart from backups and keys.

    `printed` is the output of the uninstall command. Before the comparison, Docker is restarted and
    the `docker image rm` command that this output suggests is run.
    """
    assert list_mounts() == set()
    neighbour.assert_undisturbed()
    run_in_cluster_dir(*re.findall(r"`(docker image rm .*?)`", printed))
    assert list_additions(before) == set()
    assert "no small cluster" in run_in_cluster_dir(UNINSTALL)


def test_compose_project_keeps_its_rotated_password_after_strongroom_is_uninstalled():
    (HERE / "bin/docker-compose").write_text(TWO_COMPOSES)
    shop = Shop(LAB)
    (hook,) = re.findall(r"(?s)```toml\n(.*?)```", read_section(PAGES, "small-cluster#hooks"))
    shop.write("shop.toml", hook)
    shop.type("docker compose up -d")
    before = take_inventory()
    shop.type(*read_start_commands(), directory=LAB)
    shop.type(*read_section_commands("adopt#plan-and-apply")[1:])
    shop.wait_for_logins()
    shop.type(
        *read_section_commands("adopt#remove-the-originals"),
        *read_section_commands("small-cluster#hooks"),
    )
    assert shop.read("shop-postgres-password") != FIRST_PASSWORD
    assert "adopt.md#go-back-to-plain-compose" in shop.refused(UNINSTALL)

    backup, export, *after_editing = read_section_commands("adopt#go-back-to-plain-compose")
    shop.type(backup, export)
    for file, setting, secret in (
        (".env", "POSTGRES_PASSWORD=", "shop-postgres-password"),
        ("compose.yaml", "API_TOKEN: ", "shop-api-token"),
    ):
        shop.type(f'sed -i "s|{setting}.*|{setting}$(cat /dev/shm/exported/{secret})|" {file}')
    guard = r', "_passwords-are-in-strongroom[^"]*"'
    shop.write("compose.yaml", re.sub(guard, "", (DIRECTORY / "compose.yaml").read_text()))
    shop.type(*after_editing)
    (drop_role,) = re.findall(r"`(docker compose exec .*DROP.*)`", (PAGES / "adopt.md").read_text())
    wait_until(
        lambda: try_in_cluster_dir(f"cd ~/shop; {drop_role}").returncode == 0, "the role is dropped"
    )
    done = reply_on_a_terminal(*read_section_commands("small-cluster#uninstall"), "y")

    assert done.returncode == 0, done.stdout
    assert_nothing_is_left(before, done.stdout)
    shop.measure_recovery(lambda: shop.type("docker compose up -d --force-recreate"))
    assert shop.type(f"docker exec {WEB} printenv API_TOKEN") == "first-token\n"


@pytest.mark.threat("T-221")
def test_uninstall_deletes_nothing_until_confirmed_and_can_resume_after_a_kill():
    run_successfully(
        f"mkdir ~/trap; echo {shlex.quote(INTERRUPTING_DOCKER)} >~/trap/docker; chmod +x ~/trap/*"
    )
    before = take_inventory()
    guest.install_cluster("--unlock file")
    installed = take_inventory()
    assert "app uses app" in try_in_cluster_dir(UNINSTALL).stderr
    run_in_cluster_dir("docker stop app")
    assert "app uses app" in try_in_cluster_dir(UNINSTALL).stderr
    run_in_cluster_dir("docker rm app")
    assert reply_on_a_terminal("./small-cluster uninstall", "n").returncode == 1
    unconfirmed = try_in_cluster_dir("./small-cluster uninstall")
    assert unconfirmed.returncode == 2
    assert take_inventory() == installed - {"container app"}

    run_in_cluster_dir(*re.findall(r"(?m)^  (\S*strongroom backup .*)$", unconfirmed.stdout))
    assert run_in_cluster_dir("cat /dev/shm/exported/key; rm -r /dev/shm/exported") == VALUE

    # An open file outlasts an unmount.
    image = os.environ["BASE_IMAGE"]
    run_in_cluster_dir(
        f"docker run -d --name monitor --network none -v /run:/host:ro {image} sleep infinity"
    )
    run_in_cluster_dir(
        "docker exec -d monitor sh -c 'exec sleep 999 </host/strongroom-agent/secrets/app/key'"
    )
    read_open_file = "docker exec monitor sh -c 'cat /proc/$(pgrep -xf \"sleep 999\")/fd/0'"
    assert run_in_cluster_dir(read_open_file) == VALUE
    with expect_no_retry():
        for last in ("rm --force*", "volume create*", "*shred*", "volume rm *m1-data", "image rm*"):
            script = f"export SCRIPT=$BASHPID LAST='{last}' PATH=~/trap:$PATH; exec {UNINSTALL}"
            assert run_in_cluster_dir(f"({script}) || echo $?").endswith("137\n")
        printed = run_in_cluster_dir(UNINSTALL)
    assert run_in_cluster_dir(read_open_file) == ""
    run_in_cluster_dir("docker rm --force monitor")
    assert_nothing_is_left(before, printed)


@pytest.mark.control("T-221", without="packaging/small-cluster/remove-mounts.sh")
def test_uninstall_cleans_up_after_the_cluster_was_deleted_by_hand():
    before = take_inventory()
    guest.install_cluster()
    # Docker's database still has a trace of this name, which is now somebody else's volume.
    run_in_cluster_dir("docker volume create --driver strongroom reused; docker volume rm reused")
    run_in_cluster_dir("docker volume create reused")
    run_in_cluster_dir("docker rm --force app", "./small-cluster compose down --volumes")
    SPEC.unlink()
    with pytest.raises(AssertionError, match="retrying in"), expect_no_retry():
        neighbour.restart_docker()
    assert run_successfully("cat /run/strongroom-agent/secrets/app/key", as_root=True) == VALUE

    printed = run_in_cluster_dir(UNINSTALL)

    assert STAND_IN not in guest.list_containers()
    run_in_cluster_dir("docker volume rm reused")
    assert_nothing_is_left(before, printed)


def test_uninstall_finishes_after_every_container_and_image_was_removed():
    before = take_inventory()
    guest.install_cluster()
    run_in_cluster_dir("docker rm --force app", "docker rm --force $(docker ps --all --quiet)")
    run_in_cluster_dir("docker image rm strongroom-manager strongroom-bootstrap strongroom-agent")

    assert_nothing_is_left(before, run_in_cluster_dir(UNINSTALL))


def test_uninstall_keeps_the_compose_lab_and_saved_connections_to_other_clusters():
    guest.install_cluster(project="strongroom")
    run_in_cluster_dir("docker rm --force app", "./small-cluster stop")
    assert (
        "STRONGROOM_PROJECT=strongroom "
        in try_in_cluster_dir(f"STRONGROOM_PROJECT=x {UNINSTALL}").stderr
    )
    run_successfully(
        "cd ~/.config/strongroom; cp contexts/{small-cluster,work}.json; echo work >current"
    )
    run_successfully("docker compose up --no-start m1 m2", directory=LAB)
    lab = {item for item in take_inventory() if re.search(r"_lab-|^container .*m[12]", item)}
    neighbour.restart_docker()

    run_in_cluster_dir(UNINSTALL)

    left = take_inventory()
    assert lab <= left
    assert {"image strongroom-manager", "image strongroom-bootstrap"} <= left
    assert "volume strongroom_m1-data" not in left
    assert (
        run_successfully("cd ~/.config/strongroom; cat current; ls contexts") == "work\nwork.json\n"
    )
    run_successfully("docker compose start m1 m2", directory=LAB)
    neighbour.assert_undisturbed()


@pytest.mark.parametrize("is_running", [True, False])
def test_uninstalling_the_small_cluster_keeps_a_host_installed_agent_and_its_volume(is_running):
    guest.install_cluster()
    run_in_cluster_dir("docker rm --force app", "./small-cluster stop")
    host = DockerHost()
    host.create_cluster()
    host.ok(
        "printf first | strongroom secret create key; strongroom service create app --secret key"
    )
    guest.start_application()
    if not is_running:
        run_in_cluster_dir("docker rm --force app")
        host.stop_agent()
        neighbour.restart_docker()
    # What the small cluster's agent would leave if it had run beside the other one.
    orphan = "/run/strongroom-agent/secrets/orphan"
    host.ok(f"mkdir {orphan}; mount -t tmpfs strongroom:orphan:20009:20009 {orphan}")

    printed = run_in_cluster_dir(UNINSTALL)

    assert host.ok("cat /run/strongroom-agent/secrets/app/key") == "first"
    if not is_running:
        assert orphan in printed
        host.start_agent()
        guest.start_application()
    host.ok("printf second | strongroom secret rotate key")
    assert guest.read_secret() == "second"
    assert orphan not in host.ok("cat /proc/1/mountinfo")
    assert [name for name in guest.list_containers() if "strongroom" in name] == []
