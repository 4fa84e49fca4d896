"""A small cluster survives a year's upgrades, outages and restores; see docs/design/year.md.

The tests run the commands that the manual gives or Strongroom suggests. They share one cluster and
run in file order. Even if `-k` selects only some, fixtures first upgrade the cluster and set up its
rotation hook.
"""

import json
import re
import sys
from collections.abc import Iterator
from functools import partial

import pytest

from strongroom import __version__
from strongroom.cluster.protocol.store_format import NEWEST_FORMAT
from tests.harness.containers.example import (
    CLUSTER,
    EXAMPLE,
    HERE,
    KEY,
    LAB,
    READER,
    ROOT,
    TWO_COMPOSES,
    find_container,
    prepare_user,
    read_owner_and_mode,
    read_section_commands,
    read_start_commands,
    remove_example,
    run_on_host,
    wait_until,
)
from tests.harness.containers.machine import PLUGIN_SOCKET, DockerHost
from tests.harness.containers.releases import unpack_previous_release
from tests.harness.containers.shop import DB, DIRECTORY, PASSWORD, WEB, Shop
from tests.harness.documentation.how_to_pages import read_page_commands
from tests.harness.release.history import PREVIOUS_VERSION

pytestmark = pytest.mark.usefixtures("images", "without_lab")

TOKEN = "shop-api-token"
ENGINE_LOG = ROOT / "var/log/dockerd.log"

# As the manual of the previous release has them.
RELEASED_REMOVAL = """\
strongroom backup create ../shop.backup
strongroom compose adopt --remove-originals --backup ../shop.backup \\
    --unlock-key-file /mnt/usb/unlock.key --application-works"""
OUTAGES = {"power cut": DockerHost.power_cut, "restart of Docker": DockerHost.restart_docker}
LATER_THAN_PLAIN_S = 15
PLAIN_S: dict[str, float] = {}
"""The sample application's downtime in each outage, measured before it used Strongroom."""


@pytest.fixture(scope="module")
def adopted() -> Iterator[Shop]:
    """Yield a running sample Compose project whose passwords were moved into the cluster by the
    `compose adopt` command of the previous release.
    """
    prepare_user()
    (HERE / "bin/docker-compose").write_text(TWO_COMPOSES)
    try:
        shop = Shop(unpack_previous_release())
        shop.measure_recovery(lambda: shop.type("docker compose up -d"))
        for name, outage in OUTAGES.items():
            PLAIN_S[name] = shop.measure_recovery(partial(outage, DockerHost()))
        shop.type(*read_start_commands("--own-project"), directory=shop.checkout)
        assert PREVIOUS_VERSION in shop.type("strongroom --version")
        shop.type(*read_page_commands("adopt#plan-and-apply")[1:])
        shop.wait_for_logins()
        shop.type(RELEASED_REMOVAL)
        yield shop
    finally:
        remove_example()


@pytest.fixture(scope="module")
def upgraded(adopted: Shop) -> Shop:
    """Upgrade the sample project's cluster to the current code, and return the project.

    Also check that an upgrade with an empty or missing unlock key file is refused, and that the
    project's application keeps working throughout.
    """
    shop, manager = adopted, find_container("m1", CLUSTER)
    shop.checkout = LAB
    with shop.expect_no_disruption():
        shop.type("umask 077; : >~/emptied.key")
        for wrong in ("~/emptied.key", "~/absent.key"):
            assert "Nothing was changed" in shop.refused(f"./small-cluster start --key {wrong}")
        assert find_container("m1", CLUSTER) == manager
        shop.run_in_cluster_dir(*read_page_commands("upgrade#upgrade-the-small-cluster"))
        assert find_container("m1", CLUSTER) not in {manager, ""}
        shop.type(f"printf upgraded | strongroom secret rotate {TOKEN}")
        assert shop.read(TOKEN) == "upgraded"
    return shop


@pytest.fixture(scope="module")
def hooked(upgraded: Shop) -> Shop:
    """Return the sample project after setting up a rotation hook, the program that changes its
    password in PostgreSQL. The setup follows the manual, and also replaces the database's initial
    password.
    """
    assert len(read_section_commands("small-cluster#hooks")) <= 3
    upgraded.install_hook()
    return upgraded


@pytest.fixture
def shop(hooked: Shop) -> Iterator[Shop]:
    hooked.wait_for_logins()
    yield hooked
    hooked.wait_for_logins()


@pytest.fixture(scope="module")
def unattended(hooked: Shop) -> None:
    """Configure the manager to unlock itself after a restart, without an operator. The tests of
    this module share one cluster, so the setting stays for all later tests.
    """
    with hooked.expect_no_disruption():
        hooked.run_in_cluster_dir(*read_section_commands("small-cluster#unlock-without-a-person"))


def admit_recovery_key(shop: Shop, printed: str) -> None:
    shop.type(*re.findall(r"(?m)^  (strongroom backup rights admit recovery-key/.*)$", printed))


def back_up(shop: Shop) -> None:
    """Delete the cluster's existing backups, and create a new one. If the cluster has no recovery
    key (a spare key for decrypting backups), create that first.
    """
    create_key, create, _ = read_section_commands("small-cluster#backup")
    if not KEY.with_name("recovery.key").exists():
        shop.run_in_cluster_dir(create_key)
    shop.run_in_cluster_dir("rm -f /mnt/backups/*", create)


def test_upgrade_raises_the_store_format(upgraded: Shop) -> None:
    assert json.loads(upgraded.type("strongroom status --format json"))["format"] == NEWEST_FORMAT


def test_cli_reports_the_new_version_after_an_upgrade(upgraded: Shop) -> None:
    assert upgraded.type("strongroom --version").split() == ["strongroom", __version__]


def test_database_password_can_be_rotated_twice_in_a_row(shop: Shop) -> None:
    shop.rotate_by_hook()


def test_repeating_the_hook_command_replaces_the_password_of_the_hooks_role(shop: Shop):
    read = "SELECT rolpassword FROM pg_authid WHERE rolname = 'strongroom'"
    query = f'docker exec {DB} psql -At -U shop -c "{read}"'
    old = shop.type(query)
    assert "a login with it succeeded" in shop.type(
        read_section_commands("small-cluster#hooks")[-1]
    )
    assert shop.type(query) != old
    assert "hook-files" not in shop.type("docker volume ls")


def test_refused_change_of_a_hook_leaves_it_working(shop: Shop):
    shop.type("mkdir -p other; sed 's/^account.*/account = \"other\"/' shop.toml >other/shop.toml")
    hook = read_section_commands("small-cluster#hooks")[-1].replace("shop.toml", "other/shop.toml")
    assert "its account must stay" in shop.refused(hook, DIRECTORY)
    shop.rotate_by_hook()


def test_second_hook_of_a_database_shares_the_role_without_breaking_the_first(shop: Shop):
    shop.type(
        f"docker exec {DB} psql -U shop -c 'CREATE ROLE reports LOGIN'",
        "strongroom secret create reports --generate password",
        "sed -E 's/^(account|secret) .*/\\1 = \"reports\"/' shop.toml >reports.toml",
    )
    hook = read_section_commands("small-cluster#hooks")[-1].replace("shop.toml", "reports.toml")
    assert "a login with it succeeded" in shop.type(hook)
    shop.rotate_by_hook()
    shop.type("strongroom secret rm reports", "strongroom hook rm reports")


def test_docker_restarts_with_ten_secret_volumes_without_waiting_for_the_volume_plugin(shop: Shop):
    others = [f"other-{number}" for number in range(8)]
    for name in others:
        shop.type(
            f"docker volume create -d strongroom -o service=shop-web {name}",
            f"docker run -d --name {name} --restart always --init --network none"
            f" -v {name}:/run/secrets --entrypoint sleep postgres:year infinity",
        )
    machine, logged = DockerHost(), len(ENGINE_LOG.read_text())
    with machine.docker_stopped():
        assert machine.run(f"test -e {PLUGIN_SOCKET}").returncode == 1
    assert re.findall(r".*retrying in.*", ENGINE_LOG.read_text()[logged:]) == []
    shop.run_in_cluster_dir(read_section_commands("compose#after-a-restart")[0])
    shop.wait_for_logins()
    wait_until(
        lambda: set(others) <= set(shop.type("docker ps --format '{{.Names}}'").split()),
        "every container runs again",
    )
    shop.type(f"docker rm -f {' '.join(others)}", f"docker volume rm {' '.join(others)}")
    shop.rotate_by_hook()


def test_application_waits_for_unlock_after_a_reboot_and_keeps_its_password(shop: Shop) -> None:
    old = shop.read(PASSWORD)
    DockerHost().power_cut()
    wait_until(lambda: find_container("m1", CLUSTER), "the manager is back")
    assert find_container("db", "shop") == ""
    assert find_container("web", "shop") == ""
    error = f"docker inspect --format '{{{{.State.Error}}}}' {DB}"
    wait_until(
        lambda: "`strongroom unlock`" in run_on_host(error).stdout, "the engine has the reason"
    )
    assert find_container("db", "shop") == ""
    shop.run_in_cluster_dir(read_section_commands("compose#after-a-restart")[0])
    assert "unlocks by itself" not in run_on_host("strongroom status").stdout != ""
    shop.wait_for_logins()
    assert shop.read(PASSWORD) == old


@pytest.mark.usefixtures("unattended")
@pytest.mark.parametrize("outage", OUTAGES)
def test_application_recovers_from_an_outage_with_automatic_unlock(shop: Shop, outage: str) -> None:
    took_s = shop.measure_recovery(partial(OUTAGES[outage], DockerHost()))
    sys.stdout.write(f"{outage}: {took_s:.1f} s; plain compose {PLAIN_S[outage]:.1f} s\n")
    assert took_s <= PLAIN_S[outage] + LATER_THAN_PLAIN_S
    wait_until(lambda: "ready" in run_on_host("strongroom node ls").stdout, "the manager serves")
    shop.rotate_by_hook()


def test_rerunning_compose_adopt_applies_a_changed_database_name_to_the_connection_url(shop: Shop):
    shop.type(f"docker exec {DB} psql -U shop -c 'CREATE DATABASE outlet'")
    shop.type("sed -i s/DB_NAME=shop/DB_NAME=outlet/ .env")
    shop.type(*read_page_commands("adopt#plan-and-apply")[1:])
    shop.database = "outlet"
    shop.wait_for_logins()
    shop.rotate_by_hook()


def test_restore_of_a_backup_with_an_outdated_password_keeps_logins_working(shop: Shop) -> None:
    restore, compare, admit, rotate, discard = read_section_commands(
        "small-cluster#restore-in-place"
    )
    back_up(shop)
    shop.rotate_by_hook()
    agent = find_container("agent", CLUSTER)
    with shop.expect_no_disruption():
        printed = shop.run_in_cluster_dir(restore)
        assert f"  {compare}\n  {admit}\n" in printed
        assert PASSWORD in shop.run_in_cluster_dir(compare)
        shop.run_in_cluster_dir(admit)
        admit_recovery_key(shop, printed)
    assert find_container("agent", CLUSTER) == agent
    shop.rotate_by_hook(rotate)
    shop.run_in_cluster_dir(discard, "strongroom status")


@pytest.mark.usefixtures("unattended")
def test_restore_with_the_recovery_key_does_not_roll_back_secrets_on_a_running_node(shop: Shop):
    back_up(shop)
    shop.type(f"printf newer | strongroom secret rotate {TOKEN}")
    with shop.expect_no_disruption():
        shop.type(
            f"docker rm -f {find_container('m1', CLUSTER)}; docker volume rm {CLUSTER}_m1-data"
        )
        printed = shop.run_in_cluster_dir(read_section_commands("small-cluster#restore")[1])
        assert "strongroom node admit node1" in printed
        assert read_owner_and_mode(KEY.with_name("new.key")) == (READER, 0o600)
        assert shop.read(TOKEN) == "newer"
        wait_until(
            lambda: run_on_host("strongroom node admit node1").returncode == 0, "the node calls"
        )
        assert shop.read(TOKEN) == "newer"
    shop.type(f"strongroom backup lost --discard {TOKEN}")
    read = f"docker exec {WEB} cat /run/secrets/{TOKEN}"
    wait_until(lambda: run_on_host(read).stdout == "upgraded", "the node has the backup's value")
    shop.measure_recovery(DockerHost().power_cut)  # only the new key unlocks it
    shop.type("cp /mnt/usb/new.key /mnt/usb/unlock.key")


@pytest.mark.usefixtures("unattended")
def test_restore_lists_the_containers_whose_secret_files_have_disappeared(shop: Shop):
    back_up(shop)
    # As on a new machine, nothing but the backup knows of the hook.
    shop.run_in_cluster_dir(
        "./small-cluster compose down --volumes", f"sed -i /HOOK/d ../../{EXAMPLE}/.env"
    )
    printed = shop.run_in_cluster_dir(read_section_commands("small-cluster#restore")[0])
    assert "these containers have lost their files" in printed
    assert WEB in printed
    assert DB in printed
    assert "No such file" in shop.refused(f"docker exec {WEB} cat /run/secrets/{PASSWORD}")
    shop.type(*re.findall(r"(?m)^  (docker[ -].*)$", printed))
    shop.wait_for_logins()
    assert shop.type(f"docker exec {DB} ls /run/secrets") != ""
    (resume,) = re.findall(r"(?m)^  (strongroom backup lost --resume)$", printed)
    shop.type(resume)
    shop.rotate_by_hook()
    shop.measure_recovery(DockerHost().power_cut)
