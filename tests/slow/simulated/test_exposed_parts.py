"""The advice of `status` works when an evicted node had the parts of an imported URL.

`secret import --templates` stores the text around a URL's password as secrets, called parts.
"""

import pytest

from tests.harness.clusters.command_line import admin_shell
from tests.harness.clusters.running import wait_until
from tests.harness.simulation.processes import InProcessCommandLine, simulated_cluster
from tests.harness.simulation.user import User

PARTS = {"URL.part1": "redis://shop:", "URL.part2": "@db:6390"}


@pytest.fixture
def cluster():
    with simulated_cluster(agents=2) as running:
        yield running


@pytest.fixture
def admin(cluster):
    """Return an admin who has evicted the node with the URL and then rotated the URL's password."""
    admin = User(admin_shell(cluster, InProcessCommandLine))
    (admin.home / ".env").write_text("PASSWORD=first\nURL=redis://shop:${PASSWORD}@db:6390\n")
    admin.types("secret import .env --service shop --templates")
    (config,) = admin.types("config ls -q").split()
    file = f"source={config},target=URL,mode=0400,on-lease-loss=wipe,lease=10m"
    admin.types(f"service update shop --replicas 2 --config-rm URL --config-add {file}")
    admin.types("node evict n1 --rotate")
    admin.types("secret rotate shop-password -", b"second")
    wait_until(lambda: "shop-password" not in admin.types("status"), "the old password is retired")
    return admin


def list_fixes(admin):
    """Return the commands that `status` suggests for the exposed secrets."""
    exposed = admin.shell.json("status").get("exposed")
    (group,) = exposed["groups"] if exposed else [{"fixes": []}]
    return [fix["command"].removeprefix("strongroom ") for fix in group["fixes"]]


def describe_url_file(admin):
    references = admin.inspects("service", "shop")["spec"]["references"]
    (file,) = (reference for reference in references if reference["target"] == "URL")
    return {key: file[key] for key in ("mode", "on_lease_loss", "lease_s")}


def test_evict_and_status_warn_against_random_values_for_exposed_url_parts(admin):
    rows = admin.shell.json("node", "evict", "n1", "--rotate")["secrets"]
    details = [row["detail"] for row in rows if row["outcome"] == "must be rotated"]
    lines = [line for line in admin.types("status").splitlines() if "must be rotated" in line]
    assert len(details) == len(lines) == len(PARTS)
    for advice in (*details, *lines):
        assert "check it for credentials, and never generate it" in advice


def test_inlining_harmless_url_parts_ends_the_exposure_warning(cluster, admin):
    _, show, create, update, remove = list_fixes(admin)
    before, template = describe_url_file(admin), admin.types(show)
    for target, text in PARTS.items():
        template = template.replace(f'{{{{ secret "{target}" }}}}', text)
    (admin.home / "FILE").write_text(template)
    admin.types(create)
    admin.types(f"{update} --detach")
    wait_until(lambda: cluster.agents[1].read("shop", "URL.part1") is None, "the parts are gone")
    assert list_fixes(admin)[1:] == [remove]
    admin.types(remove)
    assert list_fixes(admin) == []
    assert describe_url_file(admin) == before
    admin.types("secret rotate shop-password -", b"third")
    assert cluster.agents[1].read("shop", "URL") == b"redis://shop:third@db:6390"


def test_suggested_update_keeps_an_unrelated_secret_named_like_a_url_part(admin):
    admin.types("secret create URL.part1 -", b"unrelated")
    admin.types("service update shop --secret-add source=URL.part1,target=own --detach")
    _, _, create, update, _ = list_fixes(admin)
    (admin.home / "FILE").write_text("redis://db")
    admin.types(create)
    admin.types(f"{update} --detach")
    references = admin.inspects("service", "shop")["spec"]["references"]
    assert {reference["target"] for reference in references} == {"PASSWORD", "URL", "own"}


def test_suggested_rotation_of_an_exposed_url_part_changes_the_rendered_url(cluster, admin):
    (admin.home / "FILE").write_text("redis://other:")
    admin.types(list_fixes(admin)[0])
    assert cluster.agents[1].read("shop", "URL") == b"redis://other:second@db:6390"
    assert len(admin.shell.json("status")["exposed"]["groups"][0]["secrets"]) == 1
