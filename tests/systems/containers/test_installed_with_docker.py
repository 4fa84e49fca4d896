"""A compose project gets its secrets from `setup --docker`, and moves between the installations.

The machine runs real systemd and Docker. The judge is a client that logs in to PostgreSQL.
"""

import re
import shutil

import pytest

from tests.harness.containers.booted_engine import boot_docker_machine, find_retries
from tests.harness.containers.booted_shop import CLONE, BootedShop
from tests.harness.containers.shop import (
    DB,
    FIRST_PASSWORD,
    PASSWORD,
    build_database_image,
    read_hook_description,
)
from tests.harness.documentation.how_to_pages import SETUP, read_page_commands
from tests.harness.host.installed import install_wheel
from tests.harness.host.pasting import reply_to_prompts, with_terminal

pytestmark = pytest.mark.usefixtures("images", "without_lab")

SMALL_CLUSTER = "packaging/small-cluster/small-cluster"
WAY = "docs/how-to/compose.md#switch-installations"


@pytest.fixture(scope="module")
def venv(tmp_path_factory):
    place = tmp_path_factory.mktemp("wheel")
    yield install_wheel(place).parent
    shutil.rmtree(place)


@pytest.fixture
def shop(venv):
    """Yield the running shop, which has its passwords in its own files."""
    build_database_image()
    with boot_docker_machine(venv, has_images=True) as machine:
        shop = BootedShop(machine)
        shop.measure_recovery(lambda: shop.type("docker compose up -d"))
        yield shop


def type_section(shop, place):
    """Type a section's commands in the clone, setup's on a terminal; return what they print."""
    commands, printed = read_page_commands(place), ""
    if commands[0].startswith(SETUP):
        screen = reply_to_prompts(shop.machine.words(with_terminal(commands.pop(0))))
        assert screen.code == 0, screen.text
        printed = screen.text
    typed = [
        f"echo person | {with_terminal(command)}" if command.startswith(SETUP) else command
        for command in commands
    ]
    printed += shop.type(*typed, directory=CLONE)
    shop.wait_for_logins()
    return printed


def install_hook(shop):
    """Follow hooks.md#use-a-hook."""
    role = "CREATE ROLE strongroom LOGIN SUPERUSER PASSWORD 'of the hook'"
    description = read_hook_description().replace(DB, "127.0.0.1")
    shop.write("shop.toml", description.replace("shop.password", "-"))
    shop.type(
        f'docker exec {DB} psql -U shop -c "{role}"',
        "echo 'of the hook' | sudo strongroom hook add shop.toml",
        f"strongroom secret update {PASSWORD} --hook shop --generate password",
    )


def test_application_on_an_installed_cluster_survives_a_nightly_stop_of_all_containers(shop):
    printed = type_section(shop, "compose#install-for-permanent-use")
    shop.write("unlock.key", re.search(r"SRUNLK-\S+", printed)[0])
    install_hook(shop)
    shop.rotate_by_hook()
    shop.assert_refused_by_database(FIRST_PASSWORD)

    containers = shop.type("docker ps --format '{{.Names}}'")
    remove = "strongroom compose adopt --remove-originals --backup ~ --unlock-key-file unlock.key"
    with shop.expect_no_disruption():
        assert "new order" not in shop.type(f"{remove} --application-works", "docker compose up -d")

    nightly = "all=$(docker ps --quiet) && docker stop $all && docker start $all"
    for _ in range(2):
        assert not find_retries(shop.machine, nightly)
        assert shop.type("docker ps --format '{{.Names}}'") == containers
        shop.wait_for_logins()
    shop.rotate_by_hook()


def test_refusals_name_a_way_to_the_other_installation_that_keeps_the_passwords(shop):
    start, export, *_ = read_page_commands("compose#move-a-projects-passwords")
    adopt = "cd ~/shop; strongroom compose adopt --apply; docker compose up -d"
    shop.type(start, export, adopt, directory=CLONE)
    with shop.expect_no_disruption():
        assert WAY in shop.refused(f"{SETUP} --docker --unlock person")
        shop.type(f"{SMALL_CLUSTER} stop", directory=CLONE)
        assert WAY in shop.refused(f"{SETUP} --unlock person")
        shop.type(start, directory=CLONE)

    type_section(shop, "compose#from-the-small-cluster-to-the-host")
    assert shop.read(PASSWORD) == FIRST_PASSWORD
    with shop.expect_no_disruption():
        assert WAY in shop.refused(start)
        shop.type(f"{SMALL_CLUSTER} uninstall --yes", directory=CLONE)
    shop.type("printf on-the-host | strongroom secret rotate shop-api-token")

    type_section(shop, "compose#from-the-host-to-the-small-cluster")
    assert shop.read("shop-api-token") == "on-the-host"


def test_setups_advice_about_the_stand_in_works_after_an_uninstall(shop):
    start, *_ = read_page_commands("compose#move-a-projects-passwords")
    shop.type(start, f"{SMALL_CLUSTER} uninstall --yes", directory=CLONE)
    (advice,) = re.findall(r"`(docker .*?)`", shop.refused(f"{SETUP} --docker --unlock person"))
    shop.type(advice)
    type_section(shop, "compose#install-for-permanent-use")
    assert shop.read(PASSWORD) == FIRST_PASSWORD
    assert not find_retries(shop.machine, "docker volume ls")
