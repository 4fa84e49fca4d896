"""Tests which equal values `compose adopt` merges into one secret, and which it leaves alone."""

import json
import re

import pytest

from strongroom.cluster.features.adopt import following, naming, originals
from strongroom.cluster.features.adopt.credentials import find_credentials, resolve_project
from strongroom.cluster.features.adopt.merging import (
    find_merges,
    list_split_passwords,
    merge_secrets,
)
from strongroom.cluster.features.adopt.moves import Corrections
from strongroom.cluster.features.adopt.project import services_of
from strongroom.cluster.features.adopt.report import list_guessed_words
from strongroom.cluster.features.imports.patterns import Needle
from tests.servers.features.adopt.adopted import IMAGES, AdoptedProject, renew_override

pytestmark = pytest.mark.usefixtures("with_compose")

URL = "DATABASE_URL=postgres://shop:all-equal@db:5432/shop"
OWN = "POSTGRES_USER=shop POSTGRES_PASSWORD=all-equal"
PARTS = "DB_HOST=db DB_USER=shop DB_PASSWORD=all-equal"
MARIADB = "MYSQL_USER=shop MYSQL_PASSWORD=all-equal MYSQL_ROOT_PASSWORD=all-equal"
REDIS = "REDIS_PASSWORD=all-equal REDIS_URL=redis://:all-equal@db BROKER=redis://:all-equal@db/1"


def adopt_with_shared_env_file(tmp_path, image, variables, **server):
    services = {
        "db": {"image": image, "env_file": ".env", **server},
        "web": {"image": "app", "env_file": ".env"},
    }
    env = "\n".join(variables.split())
    return AdoptedProject(
        tmp_path, {"compose.yaml": json.dumps({"services": services}), ".env": env}
    )


@pytest.fixture(autouse=True)
def _images(monkeypatch):
    for name in ("postgres", "mariadb", "redis", "fork"):
        monkeypatch.setitem(IMAGES, name, IMAGES["app"])


@pytest.mark.parametrize(
    ("image", "variables", "secrets"),
    [
        ("postgres", f"{OWN} {URL}", ["postgres-password"]),
        ("postgres", f"{OWN} {URL} {PARTS}", ["postgres-password"]),
        ("fork", f"{OWN} {URL} {PARTS}", ["postgres-password"]),
        ("postgres", f"{OWN} POSTGRES_HOST=db {URL} {PARTS}", ["postgres-password"]),
        ("fork", f"{OWN} POSTGRES_HOST=db {URL} {PARTS}", ["db-password"]),
        ("postgres", f"{OWN} DB_HOST=db DB_PASSWORD=all-equal", ["postgres-password"]),
        ("redis", REDIS, ["redis-password"]),
        ("redis", f"{REDIS} REDIS_HOST=db", ["redis-password"]),
        ("mariadb", f"{MARIADB} {PARTS}", ["mysql-password", "mysql-root-password"]),
        # Equal by accident: an admin's password, another user, another host, no user.
        (
            "fork",
            f"{OWN} POSTGRES_HOST=db {URL} ADMIN_PASSWORD=all-equal",
            ["admin-password", "postgres-password"],
        ),
        (
            "postgres",
            f"{OWN} {URL} ADMIN_USER=shop ADMIN_PASSWORD=all-equal",
            ["admin-password", "postgres-password"],
        ),
        (
            "postgres",
            f"{OWN} {URL.replace('//shop', '//blog')}",
            ["database-url-password", "postgres-password"],
        ),
        (
            "postgres",
            f"{OWN} {URL.replace('@db', '@far')}",
            ["database-url-password", "postgres-password"],
        ),
        (
            "mariadb",
            f"{MARIADB} DB_HOST=db DB_PASSWORD=all-equal",
            ["db-password", "mysql-password", "mysql-root-password"],
        ),
    ],
)
def test_env_file_shared_by_services_yields_one_secret_per_database_account(
    tmp_path, image, variables, secrets
):
    shop = adopt_with_shared_env_file(tmp_path, image, variables)
    assert sorted(shop.values) == [f"shop-{secret}" for secret in secrets]
    assert list(list_split_passwords(shop.resolved, shop.plan.adoption)) == []


@pytest.mark.parametrize("are_removed", [False, True])
def test_adopt_suggests_merging_two_existing_secrets_that_contain_the_same_password(
    tmp_path, monkeypatch, are_removed
):
    with monkeypatch.context() as earlier:
        earlier.setattr(naming.Servers, "find_account", lambda *_: [])
        shop = adopt_with_shared_env_file(
            tmp_path, "postgres", f"{OWN} {URL} API_TOKEN=another-one"
        )
    if are_removed:
        shop.remove_originals()
    resolved, adoption = resolve_project(shop.project), shop.plan.adoption
    assert shop.plan_again().adoption == adoption

    (note,) = list_split_passwords(resolved, adoption)
    chosen = dict([note.split()[-1].split("=")])
    merges, _ = find_merges(adoption.moves, chosen, chosen)
    assert merges == {"shop-database-url-password": "shop-postgres-password"}
    assert list(list_split_passwords(resolved, merge_secrets(adoption, merges))) == []


def adopt_with_healthcheck(tmp_path, test, **corrections):
    web = {"image": "app", "environment": {"DB_PASSWORD": "shop"}, "healthcheck": {"test": test}}
    shop = AdoptedProject(
        tmp_path, {"compose.yaml": json.dumps({"services": {"web": web}})}, **corrections
    )
    return shop, "healthcheck" in shop.plan.adoption.moves[0].secrets_by_key()


def test_celery_app_name_that_equals_a_password_is_not_treated_as_a_secret(tmp_path):
    shop, follows_rotation = adopt_with_healthcheck(tmp_path, "celery -A shop inspect ping")
    assert not follows_rotation
    assert "-A shop" in shop.remove_originals()["compose.yaml"]


def test_adopt_explains_how_to_overrule_its_guess_that_an_argument_is_a_password(tmp_path):
    shop, follows_rotation = adopt_with_healthcheck(tmp_path, "check -a shop")
    (note,) = list_guessed_words(shop.resolved, shop.plan.new)
    (tmp_path / "again").mkdir()
    exclude, harmless = re.search(r"--exclude (\S+) --harmless (\S+)$", note).groups()
    shop, still_follows = adopt_with_healthcheck(
        tmp_path / "again", "check -a shop", exclude=(exclude,), harmless=(harmless,)
    )
    assert follows_rotation is True
    assert still_follows is False
    assert "-a shop" in shop.remove_originals()["compose.yaml"]


def test_argument_once_mistaken_for_a_password_causes_no_false_report_of_a_removed_secret(
    tmp_path,
):
    shop, _ = adopt_with_healthcheck(tmp_path, "celery -a shop")
    (move,) = shop.plan.adoption.moves
    earlier = move.with_copy("healthcheck", [("CMD-SHELL",), ("celery -A ", move.inserts()[0])])
    file = shop.directory / "compose.yaml"
    file.write_text(file.read_text().replace("-a", "-A"))
    resolved = resolve_project(shop.project)
    present = find_credentials(resolved, Corrections())["web"]
    assert originals.find_removed(resolved, earlier, present) == []


def test_regenerated_override_file_includes_a_flag_newly_added_to_the_container_command(tmp_path):
    compose = "services:\n  cache:\n    image: app\n    command: serve --requirepass ${PASSWORD}\n"
    shop = AdoptedProject(tmp_path, {"compose.yaml": compose, ".env": "PASSWORD=of-the-cache\n"})
    shop.remove_originals()
    file = shop.directory / "compose.yaml"
    file.write_text(file.read_text().replace("${PASSWORD}", "${PASSWORD} --appendonly yes"))
    shop.resolved = resolve_project(shop.project)
    after = services_of(
        shop.project.resolve(renew_override(shop, shop.override, IMAGES["app"]).override)
    )
    printed = shop.run("cache", *after["cache"]["entrypoint"])
    assert printed == "serve|--requirepass|of-the-cache|--appendonly|yes|"


def test_regenerating_override_file_of_a_large_compose_project_avoids_quadratic_work(
    tmp_path, monkeypatch
):
    settings = "".join(f"option{number}_size: {number}\n" for number in range(1_000))
    services = {
        f"s{number}": {"image": "app", "environment": {"TOKEN": f"T{number:03}-value", "A": "b"}}
        for number in range(40)
    }
    services["s0"]["environment"]["CONFIG"] = f"{settings}url: db://me:of-the-shop@db/old\n"
    file = json.dumps({"services": services})
    monkeypatch.setattr("strongroom.cluster.features.adopt.harmless.find_doubts", lambda *_: {})
    shop = AdoptedProject(tmp_path, {"compose.yaml": file})
    (shop.directory / "compose.yaml").write_text(file.replace("db/old", "db/new"))
    shop.resolved = resolve_project(shop.project)

    compared, searches, find = [], [], Needle.find
    matcher = following.SequenceMatcher
    monkeypatch.setattr(
        following,
        "SequenceMatcher",
        lambda junk, old, new, **more: compared.append(len(old)) or matcher(junk, old, new, **more),
    )
    monkeypatch.setattr(Needle, "find", lambda *given: searches.append(1) or find(*given))
    assert "@db/new" in renew_override(shop, shop.override, IMAGES["app"]).override
    assert 0 < max(compared) < 1_000
    assert len(searches) < len(services)
