"""Tests the fixes that `status` suggests when a compromised node had a connection URL.

`secret import --templates` splits such a URL into secrets: the password, and the "parts" before and
after it. All of them count as leaked when the node is evicted.
"""

import re

import pytest

from tests.harness.clusters.command_line import open_admin_shell
from tests.harness.clusters.running import wait_until
from tests.harness.simulation.processes import InProcessCommandLine, simulated_cluster
from tests.harness.simulation.user import ShellUser

PARTS = {"URL.part1": "redis://shop:", "URL.part2": "@db:6390"}


@pytest.fixture
def cluster():
    with simulated_cluster(agents=2) as running:
        yield running


@pytest.fixture
def admin(cluster):
    """Return an admin's shell for a cluster in which a database URL has leaked.

    The URL's password and its other parts are stored as separate secrets. A node that received them
    has been evicted as compromised, and only the password has been replaced since.
    """
    admin = ShellUser(open_admin_shell(cluster, InProcessCommandLine))
    (admin.home / ".env").write_text("PASSWORD=first\nURL=redis://shop:${PASSWORD}@db:6390\n")
    admin.run_ok("secret import .env --service shop --templates")
    (config,) = admin.run_ok("config ls -q").split()
    file = f"source={config},target=URL,mode=0400,on-lease-loss=wipe,lease=10m"
    admin.run_ok(f"service update shop --replicas 2 --config-rm URL --config-add {file}")
    admin.run_ok("node evict n1 --rotate")
    admin.run_ok("secret rotate shop-password -", b"second")
    wait_until(lambda: "shop-password" not in admin.run_ok("status"), "the old password is retired")
    return admin


def list_fixes(admin):
    """Return the commands that `strongroom status` suggests for dealing with the secrets that an
    evicted node knew.
    """
    exposed = admin.shell.json("status").get("exposed")
    (group,) = exposed["groups"] if exposed else [{"fixes": []}]
    return [fix["command"].removeprefix("strongroom ") for fix in group["fixes"]]


def describe_url_file(admin):
    references = admin.inspect("service", "shop")["spec"]["references"]
    (file,) = (reference for reference in references if reference["target"] == "URL")
    return {key: file[key] for key in ("mode", "on_lease_loss", "lease_s")}


def test_advice_for_a_leaked_connection_url_warns_against_generating_a_random_replacement(admin):
    rows = admin.shell.json("node", "evict", "n1", "--rotate")["secrets"]
    details = [row["detail"] for row in rows if row["outcome"] == "must be rotated"]
    lines = [line for line in admin.run_ok("status").splitlines() if "must be rotated" in line]
    assert len(details) == len(lines) == len(PARTS)
    for advice in (*details, *lines):
        assert "check it for credentials, and never generate it" in advice


def test_leak_warning_ends_once_harmless_url_text_is_no_longer_stored_as_a_secret(cluster, admin):
    _, show, create, update, remove = list_fixes(admin)
    before, template = describe_url_file(admin), admin.run_ok(show)
    for target, text in PARTS.items():
        template = template.replace(f'{{{{ secret "{target}" }}}}', text)
    (admin.home / "FILE").write_text(template)
    admin.run_ok(create)
    admin.run_ok(f"{update} --detach")
    wait_until(lambda: cluster.agents[1].read("shop", "URL.part1") is None, "the parts are gone")
    assert list_fixes(admin)[1:] == [remove]
    admin.run_ok(remove)
    assert list_fixes(admin) == []
    assert describe_url_file(admin) == before
    admin.run_ok("secret rotate shop-password -", b"third")
    assert cluster.agents[1].read("shop", "URL") == b"redis://shop:third@db:6390"


def test_suggested_fix_for_a_leaked_url_leaves_unrelated_secrets_attached(admin):
    admin.run_ok("secret create URL.part1 -", b"unrelated")
    admin.run_ok("service update shop --secret-add source=URL.part1,target=own --detach")
    _, _, create, update, _ = list_fixes(admin)
    (admin.home / "FILE").write_text("redis://db")
    admin.run_ok(create)
    admin.run_ok(f"{update} --detach")
    references = admin.inspect("service", "shop")["spec"]["references"]
    assert {reference["target"] for reference in references} == {"PASSWORD", "URL", "own"}


def test_suggested_fix_for_a_leaked_connection_url_delivers_a_new_url_to_the_node(cluster, admin):
    (admin.home / "FILE").write_text("redis://other:")
    admin.run_ok(list_fixes(admin)[0])
    assert cluster.agents[1].read("shop", "URL") == b"redis://other:second@db:6390"
    assert len(admin.shell.json("status")["exposed"]["groups"][0]["secrets"]) == 1


@pytest.mark.parametrize(
    "command",
    [
        "rotate {} --generate password",
        "rotate {} --generate",
        "update {} --generate hex --rotate-every 30d",
    ],
)
def test_random_value_for_a_part_is_refused_and_the_url_stays(cluster, admin, command):
    part = list_fixes(admin)[0].split()[2]
    admin.run_failing(1, f"secret {command.format(part)}")
    assert cluster.agents[1].read("shop", "URL") == b"redis://shop:second@db:6390"
    (admin.home / "FILE").write_text("redis://other:")
    admin.follow_advice("secret rotate")
    assert cluster.agents[1].read("shop", "URL") == b"redis://other:second@db:6390"


def test_part_can_be_generated_by_a_format_that_has_its_text(cluster, admin):
    part = list_fixes(admin)[0].split()[2]
    admin.run_ok(f"secret rotate {part} --generate 'redis://u{{b:24}}:'")
    admin.run_ok(f"secret rotate {part} --generate")
    assert re.fullmatch(rb"redis://u\w{24}:second@db:6390", cluster.agents[1].read("shop", "URL"))


def test_service_cannot_stop_a_rotation_by_giving_a_secret_the_file_name_of_a_part(admin):
    admin.run_ok("secret create db --generate password")
    admin.run_ok("service update shop --secret-add source=db,target=URL.part3 --detach")
    admin.run_ok("secret rotate db --generate")
