"""An application keeps working through what Docker and its owner do to the small cluster.

The cluster begins in the last release, with a hook, ports of its own and an override file. The
tests share it, and run in their order.
"""

import json
import re

import pytest

from tests.harness.containers.example import (
    CLUSTER,
    EXAMPLE,
    HERE,
    HOME,
    KEY,
    LAB,
    READER,
    ROOT,
    TWO_COMPOSES,
    find_container,
    prepare_user,
    read_section_commands,
    read_start_commands,
    remove_cluster,
    remove_example,
    run_on_host,
    run_successfully,
    wait_until,
)
from tests.harness.containers.guest import START
from tests.harness.containers.machine import DockerHost
from tests.harness.containers.neighbour import expect_no_retry
from tests.harness.containers.releases import unpack_previous_release
from tests.harness.containers.shop import PASSWORD, ROTATE, WEB, Shop
from tests.harness.release.history import PREVIOUS_VERSION

pytestmark = pytest.mark.usefixtures("images", "without_lab")

SETTINGS = LAB / EXAMPLE
STARTED_AT = f"docker inspect --format '{{{{.State.StartedAt}}}}' {WEB}"


@pytest.fixture(scope="module")
def shop():
    prepare_user()
    remove_cluster()
    (HERE / "bin/docker-compose").write_text(TWO_COMPOSES)
    try:
        shop = Shop(unpack_previous_release())
        settings = shop.checkout / EXAMPLE
        (settings / ".env").write_text("STRONGROOM_API_PORT=17443\n")
        (settings / "strongroom.override.yml").write_text("services: {m1: {labels: [own]}}\n")
        run_successfully(f"chown -R {READER} .", as_root=True, directory=settings)
        shop.type("docker compose up -d")
        shop.type(*read_start_commands("--own-project"), directory=shop.checkout)
        shop.install_hook()
        yield shop
    finally:
        (SETTINGS / "strongroom.override.yml").unlink(missing_ok=True)
        (ROOT / "etc/docker/daemon.json").unlink(missing_ok=True)
        remove_example()


def list_revocations(shop):
    rotation = json.loads(shop.type(f"strongroom secret rotation {PASSWORD} --format json"))
    return [revocation["state"] for revocation in rotation["revocations"]]


def test_upgrade_from_a_new_clone_keeps_the_hooks_and_warns_of_other_lost_settings(shop):
    shop.checkout = LAB
    with shop.expect_no_disruption():
        printed = shop.run_in_cluster_dir(START)
    assert "STRONGROOM_API_PORT=17443" in printed
    assert "STRONGROOM_JOIN_PORT" not in printed
    assert re.search(rf"ran with \S*release-{PREVIOUS_VERSION}\S*strongroom.override.yml", printed)
    assert "hook-files" not in shop.type("docker volume ls")
    assert json.loads(shop.type("strongroom hook ls --format json"))[0]["stored"]
    shop.rotate_by_hook()
    assert not re.search("STRONGROOM_|override|hooks", shop.run_in_cluster_dir(START))


def test_hooks_survive_the_loss_of_both_the_settings_and_the_containers(shop):
    shop.run_in_cluster_dir(
        "./small-cluster compose down", f"sed -i /HOOK/d ../../{EXAMPLE}/.env", START
    )
    assert "STRONGROOM_HOOK_CLIENTS=postgresql-client\n" in (SETTINGS / ".env").read_text()
    shop.rotate_by_hook()


def test_recipe_for_a_nightly_backup_restarts_the_application_without_a_delay(shop):
    recipe = read_section_commands("compose#stop-all-containers-for-a-backup")
    for night in (1, 2):
        started = shop.type(STARTED_AT)
        with expect_no_retry():
            shop.type(*recipe)
        assert shop.type(STARTED_AT) != started
        shop.wait_for_logins()
        assert len(list((HERE / "mnt/backups").iterdir())) == night
    shop.rotate_by_hook()


def test_rotation_restarts_the_application_after_docker_restarted_with_live_restore(shop):
    (ROOT / "etc/docker/daemon.json").write_text('{"live-restore": true}')
    host = DockerHost()
    host.ok("kill -HUP $(</run/docker.pid)")
    is_enabled = "docker info --format '{{.LiveRestoreEnabled}}'"
    wait_until(lambda: host.ok(is_enabled) == "true\n", "live-restore is on")
    agent_pid = host.state(find_container("agent", CLUSTER))["Pid"]
    for _ in range(2):
        host.restart_docker()
        assert host.state(find_container("agent", CLUSTER))["Pid"] == agent_pid
        shop.rotate_by_hook()


def test_start_after_live_restore_works_or_gives_a_cure_that_lasts(shop):
    """Docker before 24.0.6 unmounts the tmpfs volumes of the containers that it restores."""
    started = shop.type(STARTED_AT)
    with shop.expect_no_disruption():
        printed = shop.run_in_cluster_dir(f"{START} || true")
    if "ready; try" not in printed:
        stop, start = re.search("Run `(.*)`, restart Docker, and run `(.*)`", printed).groups()
        shop.run_in_cluster_dir(stop)
        DockerHost().restart_docker()  # Docker resolves no names meanwhile, so logins may fail
        with shop.expect_no_disruption():
            shop.run_in_cluster_dir(start)
    with shop.expect_no_disruption():
        assert "ready; try" in shop.run_in_cluster_dir(START)
    assert shop.type(STARTED_AT) == started


def test_old_password_is_not_revoked_while_the_container_cannot_be_restarted(shop):
    """The override gives the agent a proxy's socket, which is dead and was deleted."""
    proxy = f"{HOME}/proxy.sock"
    bind = f"import socket; socket.socket(socket.AF_UNIX).bind('{proxy}')"
    override = f"services: {{agent: {{volumes: ['{proxy}:/run/docker.sock']}}}}\n"
    (SETTINGS / "strongroom.override.yml").write_text(override)
    run_successfully(f'python -c "{bind}"', as_root=True)
    shop.run_in_cluster_dir(START, f"rm -f {proxy}")
    started = shop.type(STARTED_AT)
    assert "a container was not restarted" in shop.type(ROTATE)
    assert shop.type(STARTED_AT) == started
    assert list_revocations(shop) == ["needs_program"]
    assert "restart or stop the container" in run_on_host("strongroom status").stdout
    shop.type(f"docker restart {WEB}")
    wait_until(lambda: not list_revocations(shop), "the old password is revoked")
    shop.wait_for_logins()
    (SETTINGS / "strongroom.override.yml").unlink()


def test_hooks_that_are_removed_as_the_manual_says_stay_away(shop):
    with shop.expect_no_disruption():
        shop.run_in_cluster_dir(
            *read_section_commands("small-cluster#remove-a-hook"),
            f"sed -i /HOOK/d ../../{EXAMPLE}/.env",
            START,
        )
    assert "databases" not in shop.type(f"docker inspect {find_container('m1', CLUSTER)}")
    assert shop.type("strongroom hook ls --quiet") == ""


def test_start_fails_if_the_agent_cannot_call_although_its_node_is_still_listed_as_ready(shop):
    """The override replaces the agent. The manager notices its absence only after 15 seconds."""
    override = SETTINGS / "strongroom.override.yml"
    override.write_text("services: {agent: {extra_hosts: ['m1:127.0.0.1']}}\n")
    with shop.expect_no_disruption():
        printed = shop.refused(START)
        assert "ready; try" not in printed
        logs, retry = re.findall(r"`(.*?)`", printed.splitlines()[-1])
        assert "m1:7443" in shop.run_in_cluster_dir(logs)
        override.unlink()
        assert "ready; try" in shop.run_in_cluster_dir(retry)


def test_repair_that_status_gives_for_a_stopped_agent_works_as_typed(shop):
    shop.run_in_cluster_dir("./small-cluster compose stop agent")

    def list_repairs():
        return re.findall(r"small-cluster [\w -]+", run_on_host("strongroom status").stdout)

    wait_until(list_repairs, "status reports the node")
    start, logs = list_repairs()[:2]
    assert "session" in shop.type(logs)
    shop.type(start.replace("FILE", f"/{KEY.relative_to(ROOT)}"))
    assert list_repairs() == []
