"""A user starts the small cluster, adopts a project, and sets up unlocking from a USB stick.

The clone, the project and the key's USB stick have spaces in their paths. The tests share one
cluster, and run in their order.
"""

import json
import os
import re
import shlex
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.harness.containers.example import (
    CLUSTER,
    COMPOSE_2,
    EXAMPLE,
    HERE,
    HOME,
    READER,
    ROOT,
    SMALL_CLUSTER,
    find_container,
    prepare_user,
    read_owner_and_mode,
    read_section_commands,
    remove_example,
    run_on_host,
    run_successfully,
    wait_until,
)
from tests.harness.containers.machine import DockerHost

pytestmark = pytest.mark.usefixtures("images", "without_lab")

CLONE, PROJECT = HERE / "my clone", HERE / "my shop"
MOUNT_POINT = f"{HOME}/media/Ada's stick"
KEY = shlex.quote(f"{MOUNT_POINT}/keys/unlock.key")
START = f"./small-cluster start --key {KEY}"
PASSWORD = "q7Vd81LmZx04Rt"
ENV = f"""\
POSTGRES_USER=shop
POSTGRES_PASSWORD={PASSWORD}
DATABASE_URL=postgres://shop:{PASSWORD}@db/shop
"""
COMPOSE = """\
services:
  db: {image: "postgres:path", env_file: .env, restart: always, stop_signal: SIGINT}
  web: {image: DATABASE_IMAGE, env_file: .env, restart: always, command: sleep infinity, init: true}
"""
LOG_IN = """docker exec myshop-web-1 sh /run/secrets/with-secrets \
    sh -c 'psql "$DATABASE_URL" -wAtc "SELECT 42"'"""
FIND_NEIGHBOUR = "find / ( -path /proc -o -path /sys ) -prune -o -name neighbour -print"


class Stick:
    """A simulated USB stick that holds the cluster's unlock key. Its mount point exists only while
    the stick is plugged in.
    """

    def __init__(self) -> None:
        self.content = Path(os.environ["STRONGROOM_MEMORY"]) / "stick"
        self.key = self.content / "keys/unlock.key"
        self.key.parent.mkdir(parents=True)
        self.key.with_name("neighbour").touch()
        os.chown(self.key.parent, READER, READER)

    def plug_in(self) -> None:
        point = shlex.quote(MOUNT_POINT)
        self._run_in_both_roots(f"mkdir -p {point}", f"mount --bind {self.content} {point}")

    def pull_out(self) -> None:
        self._run_in_both_roots(f"umount {shlex.quote(MOUNT_POINT)}")
        (ROOT / MOUNT_POINT.lstrip("/")).rmdir()

    def _run_in_both_roots(self, *commands: str) -> None:
        """Run each command twice: in the test user's root filesystem, and in the Docker daemon's.
        On a real host these are one filesystem, but the test environment separates them.
        """
        for command in commands:
            run_successfully(
                f"{command}; nsenter --target 1 --mount --root {command}", as_root=True
            )


@pytest.fixture(scope="module")
def stick() -> Iterator[Stick]:
    prepare_user()
    # adopt needs compose 2. The cluster keeps the engine's own, whose builds find the lab's layers.
    own = (HERE / "bin/docker-compose").read_text()
    both = f"#!/bin/sh\ncase $* in *strongroom.yml*)\n{own}esac\n{COMPOSE_2}"
    (HERE / "bin/docker-compose").write_text(both)
    base = os.environ["DATABASE_IMAGE"]
    context = "../../../tests/harness/containers/database"
    run_successfully(
        f"docker build -q --build-arg DATABASE_IMAGE={base} -t postgres:path {context}"
    )
    run_successfully("cp -r ../../.. ~/'my clone'; mkdir ~/'my shop' ~/media")
    run_successfully(f"printf %s {shlex.quote(ENV)} >.env", directory=PROJECT)
    compose = shlex.quote(COMPOSE.replace("DATABASE_IMAGE", base))
    run_successfully(f"printf %s {compose} >compose.yaml; docker compose up -d", directory=PROJECT)
    plugged = Stick()
    plugged.plug_in()
    yield plugged
    plugged.pull_out()
    remove_example()


def maintain(script: str) -> str:
    return run_successfully(f"exec 2>&1; {script}", directory=CLONE / SMALL_CLUSTER)


def read_state() -> str:
    ask = f"docker exec {find_container('m1', CLUSTER)} strongroom status --admin-socket --quiet"
    return run_on_host(ask).stdout.strip()


def read_method() -> str:
    printed = run_on_host("strongroom status --format json", directory=CLONE / SMALL_CLUSTER).stdout
    return json.loads(printed)["managers"][0]["unlocking"]["by"]


def wait_for_login() -> None:
    wait_until(lambda: run_on_host(LOG_IN).stdout == "42\n", "the client logs in")


def assert_stays_locked() -> None:
    wait_until(lambda: read_state() == "locked", "the manager is back")
    assert find_container("web", "myshop") == ""
    assert read_state() == "locked"


def test_following_the_cli_suggestions_moves_all_passwords_out_of_a_compose_project(stick: Stick):
    def type_in(line: str, directory: Path) -> list[str]:
        done = run_on_host("\n".join([*exports, line]), directory=directory)
        assert done.returncode == 0, f"{line}\n{done.stdout}{done.stderr}"
        assert PASSWORD not in done.stdout + done.stderr
        entered.append(line)
        return re.findall(r"(?m)^  ((?:export|strongroom|docker)\b.*)$", done.stderr)

    exports, entered = [], []
    start, _export, _cd, *in_manual = read_section_commands("compose#move-a-projects-passwords")
    export, *waiting = type_in(start.replace("/mnt/usb/unlock.key", KEY), CLONE)
    exports.append(export)
    while waiting:
        waiting += type_in(waiting.pop(0), PROJECT)

    expected = [line.replace("/mnt/usb/unlock.key", KEY) for line in in_manual]
    assert [line.replace("docker-compose", "docker compose") for line in entered[1:]] == expected
    assert PASSWORD not in "".join(path.read_text() for path in PROJECT.iterdir())
    assert len([*HERE.glob("strongroom-*.backup")]) == 1
    wait_for_login()
    assert maintain("strongroom secret ls -q") == "myshop-postgres-password\n"
    assert read_method() == "operator"


def test_unlock_key_file_is_refused_if_its_owner_cannot_access_it(stick: Stick) -> None:
    """The test puts the unlock key file in a directory that the file's owner cannot enter.
    `small-cluster start --unlock file` must refuse that file even when run by root, who can read
    it.
    """
    run_successfully(
        f"install -d -m 0700 /srv/closed; install -o {READER} -m 0600 {KEY} /srv/closed/k",
        as_root=True,
    )
    start = "./small-cluster start --key /srv/closed/k --unlock file"
    done = run_on_host(start, as_root=True, directory=CLONE / SMALL_CLUSTER)
    run_successfully("rm -r /srv/closed", as_root=True)
    assert done.returncode == 1, done.stderr
    assert "Permission denied" in done.stderr, done.stderr
    assert read_state() == "serving"
    assert find_container("unlocker", CLUSTER) == ""
    assert read_method() == "operator"


@pytest.mark.threat("T-206")
@pytest.mark.control("T-206", without="packaging/small-cluster/unlock.yml")
def test_unlock_key_stays_on_the_usb_stick_which_the_manager_cannot_see(stick: Stick) -> None:
    maintain(f"{START} --unlock file; {START}")
    assert read_method() == "file"
    assert read_owner_and_mode(stick.key) == (READER, 0o600)
    places = [HERE, *(ROOT / "var/lib/docker" / name for name in ("containers", "volumes"))]
    search = ["grep", "-rlF", "-D", "skip", "-f", stick.key, stick.content, *places]
    found = subprocess.run(search, capture_output=True, text=True, check=False).stdout
    assert found == f"{stick.key}\n"
    manager, find = find_container("m1", CLUSTER), shlex.join(FIND_NEIGHBOUR.split())
    assert run_successfully(f"docker exec {manager} cat /run/unlock/key") == ""
    assert run_on_host(f"docker exec {manager} {find}").stdout == ""
    # A manager that reads the file itself would need its directory.
    mounted = f"--volume {shlex.quote(MOUNT_POINT)}:/stick --volumes-from {manager}"
    assert "neighbour" in run_on_host(f"docker run --rm {mounted} strongroom-manager {find}").stdout


def test_manager_unlocks_from_a_usb_stick_inserted_after_boot_or_by_hand(stick: Stick) -> None:
    stick.pull_out()
    DockerHost().power_cut()
    assert_stays_locked()
    assert list((HERE / "media").iterdir()) == []
    stick.plug_in()
    wait_for_login()

    stick.pull_out()
    DockerHost().power_cut()
    assert_stays_locked()
    unlock = f"docker exec -i {find_container('m1', CLUSTER)} strongroom unlock <{stick.key}"
    run_successfully(unlock, as_root=True)
    wait_for_login()
    assert read_method() == "file"
    stick.plug_in()


def test_automatic_unlock_stays_enabled_after_upgrading_and_restarting_the_cluster(stick: Stick):
    def read_images() -> set[str]:
        containers = " ".join(find_container(service, CLUSTER) for service in ("m1", "unlocker"))
        return set(
            run_successfully(f"docker inspect --format '{{{{.Image}}}}' {containers}").split()
        )

    before = read_images()
    (CLONE / EXAMPLE / "strongroom.unlock").unlink()
    maintain(f"echo '# newer' >>../../cluster/host/durable.py; {START}")
    assert len(read_images() - before) == 2
    maintain(f"./small-cluster stop; {START}")
    DockerHost().power_cut()
    wait_for_login()


def test_status_warns_while_auto_unlock_is_configured_with_an_outdated_key(stick: Stick):
    maintain(f"strongroom key unlock rotate first --output {KEY}.new; mv {KEY}.new {KEY}")
    status = "strongroom status --format json || true"
    assert "unlock_key_invalid" in maintain(status)
    maintain(f"{START} --unlock file")
    assert "unlock_key_invalid" not in maintain(status)


def test_switching_to_manual_unlock_leaves_the_manager_locked_after_a_reboot(stick: Stick) -> None:
    maintain(f"{START} --unlock person; {START}")
    assert read_method() == "operator"
    DockerHost().power_cut()
    assert_stays_locked()
    assert find_container("unlocker", CLUSTER) == ""
    maintain(START)
    wait_for_login()
