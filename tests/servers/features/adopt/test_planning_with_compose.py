"""Tests the files that `compose adopt` writes or edits, using real Docker Compose and a shell."""

import json
import re
import subprocess

import pytest

from strongroom.cluster.features.adopt import images, originals, removal
from strongroom.cluster.features.adopt.credentials import resolve_project
from strongroom.cluster.features.adopt.engine import Image
from strongroom.cluster.features.adopt.guard import GUARD_VOLUME
from strongroom.cluster.features.adopt.moves import Adoption, Corrections
from strongroom.cluster.features.adopt.next_steps import list_steps_after_reordering
from strongroom.cluster.features.adopt.override import parse_override, render_override
from strongroom.cluster.features.adopt.places import find_places
from strongroom.cluster.features.adopt.planning import make_plan
from strongroom.cluster.features.adopt.project import (
    environment_of,
    find_project,
    services_of,
    words_of,
)
from strongroom.cluster.features.adopt.readers import find_readers
from strongroom.cluster.features.adopt.report import list_notes
from strongroom.cluster.features.adopt.rotation import list_rotations
from strongroom.cluster.features.adopt.suspects import find_suspects
from strongroom.cluster.protocol.errors import InvalidRequest
from tests.servers.features.adopt.adopted import IMAGES, AdoptedProject, renew_override

pytestmark = pytest.mark.usefixtures("with_compose")

HARD = 'it\'s $HOME; `x` "y"'


WRAPPED = """\
services:
  image-command:
    image: app
    environment: {API_TOKEN: "${HARD}", COST: 5$$}
    healthcheck: {test: 'printf %s "$$API_TOKEN"'}
  own-entrypoint:
    image: app
    entrypoint: [printenv, API_TOKEN]
    environment: ["API_TOKEN=${HARD}"]
  argument:
    image: app
    command: [--requirepass, "${HARD}", $$literal]
    healthcheck: {test: [CMD, printf, "%s", "-p${HARD}"]}
  bare: {image: bare, environment: {API_TOKEN: token-of-bare}}
  absent: {image: absent, environment: {API_TOKEN: token-of-absent}}
  dotted: {image: app, environment: {API_TOKEN: token-of-dotted, node.name: one}}
  labelled: {image: app, environment: {API_TOKEN: token-label}, labels: {a: x token-label}}
"""


def test_shell_wrapper_passes_special_characters_in_a_secret_to_commands_unchanged(tmp_path):
    env = 'HARD="it\'s $$HOME; `x` \\"y\\""\n'
    shop = AdoptedProject(tmp_path, {"compose.yaml": WRAPPED, ".env": env})

    def started(name):
        words = [*shop.services[name]["entrypoint"], *(shop.services[name].get("command") or ())]
        return shop.run(name, *words)

    assert shop.values == {"shop-hard": HARD}
    assert started("image-command") == "from the image|"
    assert started("own-entrypoint") == f"{HARD}\n"
    assert started("argument") == f"--requirepass|{HARD}|$literal|"
    for name, printed in (("image-command", HARD), ("argument", f"-p{HARD}")):
        assert shop.run(name, *words_of(shop.services[name], "healthcheck")[1:]) == printed
    assert "HOME" not in repr(shop.services) + shop.override
    assert parse_override(shop.override) == shop.plan.adoption
    reasons = {"bare": "no /bin/sh", "absent": "pull", "dotted": "drops", "labelled": "`labels`"}
    for name, reason in reasons.items():
        assert reason in shop.left[name, "API_TOKEN"]
        assert shop.services[name] == services_of(shop.resolved.configuration)[name]
    without_file = subprocess.run(
        shop.services["own-entrypoint"]["entrypoint"], capture_output=True, check=False
    )
    assert without_file.returncode != 0
    assert without_file.stdout == b""
    assert shop.remove_originals()[".env"] == 'HARD=""\n'


LAYOUT = """\
# café
x-shared: &shared
  API_TOKEN: &token «shared-token»   # one
x-also-legacy: &both {API_KEY: key-of-both}
services:
  db:
    image: mariadb
    profiles: [data]
    environment:
      - MYSQL_USER=shop
      - MYSQL_PASSWORD=⟦shop⟧  # two
      - 'MYSQL_ROOT_PASSWORD=⟦it''s $$5⟧'
    healthcheck:
      test: >
        mysql -ushop
        -p«shop» shop
    secrets: [db, both]

  web:
    image: app
    env_file: web.env
    environment:
      <<: [*shared, *both]
      URL: db://shop:«shop»@db/shop
      SECRET_KEY: ${KEY:?}
      SMTP_PASSWORD: ${SMTP_PASSWORD}
      ADMIN_PASSWORD: ${UNSET:-«the-default»}
  legacy:
    image: bare
    environment: {<<: *both, SMTP_PASSWORD: }
    secrets: [both]
secrets:
  db: {file: db.txt}
  both: {file: both.txt}
"""
FILES = {
    "compose.yaml": LAYOUT,
    ".env": "USER_NAME=shop\nexport KEY=«key-of-web» # three\nSMTP_PASSWORD=mail-of-both\n",
    "web.env": "DB_USER=shop\nDB_PASS=«'shop'» # four\n",
    "both.txt": "file-of-both\n",
}


@pytest.mark.parametrize(("start", "line_end"), [("", "\n"), ("\ufeff", "\r\n")])
def test_removing_plaintext_secrets_edits_only_services_migrated_to_strongroom(
    tmp_path, start, line_end
):
    def saved(text):
        marked = text.translate(dict.fromkeys(map(ord, "«»⟦⟧")))
        return start + marked.replace("\n", line_end)

    files = {name: saved(text) for name, text in FILES.items()}
    shop = AdoptedProject(tmp_path, {**files, "db.txt": "file-of-db\n"})
    expected = {
        "compose.yaml": LAYOUT.replace("«shared-token»", '""')
        .replace("⟦shop⟧", "")
        .replace("⟦it''s $$5⟧", "")
        .replace("«shop»", "moved-to-strongroom")
        .replace("«the-default»", "moved-to-strongroom"),
        ".env": FILES[".env"].replace("«key-of-web»", "moved-to-strongroom"),
        "web.env": FILES["web.env"].replace("«'shop'»", '""'),
        "both.txt": FILES["both.txt"],
    }
    assert shop.values["shop-db"] == "file-of-db\n"
    assert shop.values["shop-mysql-root-password"] == "it's $5"
    assert shop.remove_originals() == {name: saved(text) for name, text in expected.items()}
    later = expected["compose.yaml"].replace(
        "  legacy:", "  later: {image: app, environment: {TOKEN: $KEY}}\n  legacy:"
    )
    (shop.directory / "compose.yaml").write_text(later)
    again = make_plan(resolve_project(shop.project), shop.plan.adoption, IMAGES.get)
    assert again.new == []
    assert again.adoption == shop.plan.adoption
    assert [skipped.service for skipped in again.left if "no real value" in skipped.reason] == [
        "later"
    ]


SHARED = {
    "compose.yaml": """\
services:
  db: {image: postgres, environment: {POSTGRES_PASSWORD: "${PASSWORD}"}}
  legacy: {image: bare, environment: {DB_PASSWORD: "${PASSWORD}"}}
""",
    ".env": "PASSWORD=of-both-services\n",
}


def test_removal_of_plaintext_secrets_is_rolled_back_if_it_would_alter_a_service(tmp_path):
    shop = AdoptedProject(tmp_path, SHARED)
    wrong = removal.Removal({shop.directory / ".env": b"PASSWORD=\n"}, [shop.directory / ".env"])
    with pytest.raises(InvalidRequest, match="nothing was changed"):
        removal.carry_out(shop.project, wrong, [shop.override], [])
    assert shop.files() == SHARED


MOUNTS = """\
services:
  db:
    image: postgres
    env_file: .env
    secrets: [outside, inside]
  cache:
    image: app
    environment: {LICENCE: not-like-a-name, CACHE_TOKEN: no-credential}
    secrets: [{source: inside, target: key}, {source: other, target: /etc/key}, variable]
  tls: {image: bare, secrets: [other]}
secrets:
  outside: {external: true}
  inside: {file: inside.txt}
  other: {file: other.txt}
  variable: {environment: POSTGRES_PASSWORD}
"""


def test_adopt_mounts_its_volume_elsewhere_if_compose_secrets_still_use_the_default_path(tmp_path):
    files = {"inside.txt": "first-file", "other.txt": "second-file", "compose.yaml": MOUNTS}
    files[".env"] = "POSTGRES_PASSWORD=from-env-file\n"
    shop = AdoptedProject(tmp_path, files, include=("cache.LICENCE",), exclude=("CACHE_TOKEN",))
    db, cache = shop.services["db"], shop.services["cache"]
    assert environment_of(db) == {
        "POSTGRES_PASSWORD": "",
        "POSTGRES_PASSWORD_FILE": "/run/strongroom/shop-postgres-password",
    }
    assert [secret["source"] for secret in db["secrets"]] == ["outside", "inside"]
    assert [secret["target"] for secret in cache["secrets"]] == ["/etc/key"]
    assert environment_of(cache) == {"LICENCE": None, "CACHE_TOKEN": "no-credential"}
    assert set(shop.left) == {("db", "outside"), ("db", "inside"), ("cache", "other")}
    files[".env"] = 'POSTGRES_PASSWORD=""\n'
    files["compose.yaml"] = MOUNTS.replace("not-like-a-name", '""')
    assert shop.remove_originals() == files

    (shop.directory / "other.txt").chmod(0o600)
    private = make_plan(shop.resolved, Adoption("shop", "n1", "owner"), IMAGES.get).adoption.moves
    assert private[-1].volume_options["mode"] == "0400"


PRIVATE = '{source: key, uid: "1000", gid: "50", mode: 0440}'


def adopt_secrets(tmp_path, entries, environment="{}"):
    compose = f"""\
services:
  web: {{image: app, secrets: [{entries}], environment: {environment}}}
secrets:
  key: {{environment: FIRST}}
  other: {{environment: SECOND}}
"""
    files = {"compose.yaml": compose, ".env": "FIRST=first-value\nSECOND=second-value\n"}
    return AdoptedProject(tmp_path, files)


@pytest.mark.parametrize(
    ("entries", "options"),
    [
        ("key", {}),
        ('{source: key, uid: "1000"}, {source: other, mode: 0644}', {}),
        ("{source: key, mode: 0600}", {"uid": "0", "gid": "0", "mode": "0400"}),
        (
            f"{PRIVATE}, {PRIVATE.replace('key', 'other')}",
            {"uid": "1000", "gid": "50", "mode": "0440"},
        ),
    ],
)
def test_moved_secret_keeps_the_owner_and_mode_of_its_entry(tmp_path, entries, options):
    (move,) = adopt_secrets(tmp_path, entries).plan.adoption.moves
    assert move.volume_options == options


@pytest.mark.parametrize("other", ["other", '{source: other, uid: "33", gid: "50", mode: 0440}'])
def test_secrets_stay_if_one_volume_cannot_keep_their_owners_and_modes(tmp_path, other):
    shop = adopt_secrets(tmp_path, f"{PRIVATE}, {other}")
    assert shop.plan.adoption.moves == ()
    assert set(shop.left) == {("web", "key"), ("web", "other")}


def test_private_secret_stays_when_a_variable_of_its_service_moves(tmp_path):
    shop = adopt_secrets(tmp_path, PRIVATE, "{API_TOKEN: third-value}")
    before = shop.resolved.configuration["services"]["web"]["secrets"]
    assert shop.services["web"]["secrets"] == before
    assert list(shop.values.values()) == ["third-value"]
    assert "FIRST=first-value" in shop.remove_originals()[".env"]
    assert shop.plan_again().left == shop.plan.left


def test_private_file_stays_when_a_variable_of_its_service_moves(tmp_path):
    compose = """\
services:
  web: {image: app, secrets: [key], environment: {API_TOKEN: second-value}}
secrets:
  key: {file: key.txt}
"""
    shop = AdoptedProject(tmp_path, {"compose.yaml": compose, "key.txt": "first-value"})
    (shop.directory / "key.txt").chmod(0o600)
    plan = make_plan(shop.resolved, Adoption("shop", "n1", "owner"), IMAGES.get)
    assert [credential.key for credential in plan.new] == ["API_TOKEN"]
    assert [left.names for left in plan.left] == [("key",)]


@pytest.mark.parametrize(
    "use",
    [
        "volumes: ['./app.env:/app/.env']",
        "volumes: ['.:/app']",
        "configs: [settings]",
        "secrets: [{source: settings, target: /app/.env}]",
    ],
)
def test_an_env_file_that_a_container_mounts_is_not_edited(tmp_path, use):
    compose = f"""\
services:
  app: {{image: app, env_file: app.env, environment: {{API_KEY: "literal-key"}}}}
  cron: {{image: bare, {use}}}
configs: {{settings: {{file: app.env}}}}
secrets: {{settings: {{file: app.env}}}}
"""
    unused = [key for key in ("configs:", "secrets:") if key not in use]
    compose = "".join(line for line in compose.splitlines(True) if line.split()[0] not in unused)
    files = {"compose.yaml": compose, "app.env": "API_TOKEN=read-by-cron\n"}
    shop = AdoptedProject(tmp_path, files)
    assert shop.remove_originals() == files | {"compose.yaml": compose.replace("literal-key", "")}
    mounted = removal.find_mounted_files(shop.project, shop.resolved, shop.plan.adoption.moves)
    assert mounted == [shop.directory / "app.env"]


def test_two_passwords_of_one_command_become_two_secrets(tmp_path):
    compose = """\
services:
  cache:
    image: app
    environment: {CACHE_PASSWORD: first-value}
    command: --requirepass first-value --password second-value --password third-value
"""
    shop = AdoptedProject(tmp_path, {"compose.yaml": compose})
    printed = shop.run("cache", *shop.services["cache"]["entrypoint"])
    assert printed == "--requirepass|first-value|--password|second-value|--password|third-value|"
    named = Adoption("shop", "n1", "owner", Corrections(names={"cache.command": "one"}))
    with pytest.raises(InvalidRequest, match="has several values"):
        make_plan(shop.resolved, named, IMAGES.get)


def test_compose_file_edits_that_the_override_file_would_mask_are_reported(tmp_path):
    compose = """\
services:
  web:
    image: app
    environment: {URL: "db://shop:${PASSWORD}@old/shop", API_TOKEN: a-literal}
    command: serve --password ${PASSWORD} --on old
    healthcheck: {test: check old}
"""
    shop = AdoptedProject(tmp_path, {"compose.yaml": compose, ".env": "PASSWORD=of-the-shop\n"})
    (move,) = shop.plan.adoption.moves
    assert originals.find_hidden_edits(shop.resolved, move) == []
    removed = shop.remove_originals()["compose.yaml"]
    assert originals.find_hidden_edits(resolve_project(shop.project), move) == []
    (shop.directory / "compose.yaml").write_text(removed.replace("old", "new"))
    edits = originals.find_hidden_edits(resolve_project(shop.project), move)
    assert edits == ["URL", "command", "healthcheck"]


SOURCES = {
    "compose.yaml": """\
services:
  literal: {image: app, profiles: [literal], environment: {API_TOKEN: of-the-compose-file}}
  inserted: {image: app, profiles: [inserted], environment: {SECRET_KEY: "${KEY:?}"}}
  listed: {image: app, profiles: [listed], env_file: app.env}
  word: {image: app, profiles: [word], command: "serve --password ${WORD} --save"}
  url: {image: app, profiles: [url], environment: {URL: "db://shop:${PASSWORD}@old/shop"}}
""",
    ".env": "KEY=of-dot-env\nWORD=of-a-command\nPASSWORD=of-an-address\n",
    "app.env": "DB_PASS=of-the-env-file\n",
}


@pytest.mark.threat("T-181")
def test_compose_refuses_migrated_services_if_the_generated_override_file_is_omitted(
    tmp_path, monkeypatch
):
    shop = AdoptedProject(tmp_path, SOURCES)
    shop.remove_originals()
    assert services_of(shop.project.resolve(shop.override)) == shop.services
    for name in shop.services:
        monkeypatch.setenv("COMPOSE_PROFILES", name)
        done = shop.run_config_without_override(name)
        assert done.returncode != 0
        assert "start-with-its-override-file" in done.stderr
    moves = shop.plan.adoption.moves
    assert not any(removal.plan_removal(shop.project, resolve_project(shop.project), moves))


@pytest.mark.control("T-181", without="cluster/features/adopt/guard.py::add_guards")
def test_migrated_service_cannot_start_with_a_placeholder_instead_of_the_real_secret(
    tmp_path, monkeypatch
):
    monkeypatch.setenv("COMPOSE_PROFILES", "inserted")
    (tmp_path / "guarded").mkdir()
    guarded = AdoptedProject(tmp_path / "guarded", SOURCES)
    guarded.remove_originals()
    assert GUARD_VOLUME in guarded.run_config_without_override("inserted").stderr

    monkeypatch.setattr(removal, "add_guards", lambda text, _: text)
    monkeypatch.setattr(removal, "_require_guards", lambda *_: None)
    shop = AdoptedProject(tmp_path, SOURCES)
    shop.remove_originals()
    assert "SECRET_KEY: moved-to-strongroom" in shop.run_config_without_override("inserted").stdout


def test_repair_plan_lists_migrated_services_that_could_start_without_their_secrets(tmp_path):
    shop = AdoptedProject(tmp_path, SOURCES)
    compose = shop.directory / "compose.yaml"
    compose.write_text(SOURCES["compose.yaml"].replace("@old", "@new"))
    assert shop.plan_repair(shop.override).findings == []
    compose.write_text(shop.remove_originals()["compose.yaml"])
    assert shop.plan_repair(shop.override).unguarded == list(shop.plan.adoption.moves)


VOLUMES = """\
x-token: &token {image: app, environment: {API_TOKEN: of-all-services}}
x-shared: &shared
  volumes: &list
    - ./a:/a
    - type: bind
      source: ${SOURCE:-./b}
      target: /b
services:
  block: &block
    <<: *token
    volumes: &own  # - one
    # two
    - ./c:/c
  same: *block
  heir: {extends: block}
  empty: {<<: *token, volumes: []}
  merged:
    <<: [*token, *shared]
  alias:
    <<: *token
    volumes: *list  # three
  elsewhere: {<<: *token, tmpfs: /run/secrets, volumes: *list}
  unmoved: {<<: *shared, image: bare}
"""


def test_removing_plaintext_secrets_leaves_the_volumes_of_each_service_unchanged(tmp_path):
    own = "services: {empty: {volumes: !override [./d:/d]}}"
    shop = AdoptedProject(tmp_path, {"compose.yaml": VOLUMES, "compose.override.yaml": own})
    edited = shop.remove_originals()["compose.yaml"]
    assert re.findall("#.*", edited) == re.findall("#.*", VOLUMES)
    assert resolve_project(shop.project).guarded == shop.services.keys() - {"unmoved"}
    for name, service in services_of(shop.project.resolve(shop.override)).items():
        assert sorted(service["volumes"], key=str) == sorted(
            shop.services[name]["volumes"], key=str
        )


@pytest.mark.parametrize(
    ("inherits", "reason"), [("<<: *web", "add by hand"), ("extends: web", "always stop plain")]
)
def test_adopt_refuses_to_remove_plaintext_secrets_if_a_service_could_start_without_them(
    tmp_path, inherits, reason
):
    """A service gets no secrets if Compose starts it without the generated override file."""
    compose = f"""\
services:
  web: &web {{image: app, environment: {{API_TOKEN: of-the-web}}}}
  plain: {{{inherits}, environment: {{API_TOKEN: ""}}}}
"""
    shop = AdoptedProject(tmp_path, {"compose.yaml": compose})
    with pytest.raises(InvalidRequest, match=reason):
        shop.remove_originals()
    assert shop.files() == {"compose.yaml": compose}


def test_adopt_switches_to_an_environment_variable_if_the_image_cannot_read_a_secret_file(
    tmp_path, monkeypatch
):
    compose = "services: {web: {image: app, environment: {API_TOKEN: of-the-web}}}"
    with monkeypatch.context() as earlier:
        earlier.setattr(images, "_CONVENTIONS", [images.Convention("app", "API_TOKEN")])
        shop = AdoptedProject(tmp_path, {"compose.yaml": compose})
    own = """\
    entrypoint:
      - printenv
      - API_TOKEN
    # mine
    healthcheck: {retries: 7, test: [CMD, printenv, API_TOKEN]}
"""
    edited = shop.override.replace("    volumes:", f"{own}    volumes:")
    stuck = shop.plan_repair(edited, {}.get)
    assert stuck.override == edited
    assert "pull" in stuck.obstacles[0]
    repaired = shop.plan_repair(edited).override
    web = services_of(shop.project.resolve(repaired))["web"]
    assert shop.run("web", *web["entrypoint"]) == "of-the-web\n"
    assert shop.run("web", *web["healthcheck"]["test"][1:]) == "of-the-web\n"
    assert web["healthcheck"]["retries"] == 7
    assert "# mine" in repaired
    assert not any(environment_of(web).values())
    assert renew_override(shop, repaired, IMAGES["app"]).override == repaired


LOGINS = """\
services:
  db:
    image: mariadb
    container_name: sql
    environment: {MYSQL_USER: me, MYSQL_PASSWORD: all-equal, MYSQL_ROOT_PASSWORD: all-equal}
  url: {image: app, environment: {URL: "mysql://me:all-equal@db/shop", ADMIN_PASS: all-equal}}
  parts: {image: app, environment: {DB_HOST: "sql:3306", DB_USER: me, DB_PASS: all-equal}}
  root: {image: app, environment: {DB_HOST: db, DB_ROOT_PASSWD: all-equal}}
  other-user: {image: app, environment: {YOURS: "mysql://you:all-equal@db"}}
  other-host: {image: app, environment: {FAR: "mysql://me:all-equal@db.example"}}
  cache: {image: app, command: --requirepass of-the-cache}
  web: {image: app, env_file: app.env}
  worker: {image: app, env_file: app.env}
  zone: {image: app, environment: {API_TOKEN: another-one, APP_KEY: encrypts, SALT: stays}}
"""


def test_adopt_plan_creates_one_secret_per_credential_and_explains_how_to_rotate_it(tmp_path):
    env = "API_TOKEN=of-one-line\nCACHE=redis://:of-the-cache@cache\n"
    shop = AdoptedProject(
        tmp_path, {"compose.yaml": LOGINS, "app.env": env, ".env": "OLD_TOKEN=unused"}
    )
    found = {
        secret: (
            kind,
            *(credential.service for credential in shop.plan.new if credential.secret == secret),
        )
        for secret, kind, _ in list_rotations(shop.resolved.configuration, shop.plan.adoption.moves)
    }
    assert found == {
        "shop-mysql-password": ("password", "db", "parts", "url"),
        "shop-mysql-root-password": ("password", "db", "root"),
        "shop-admin-pass": ("password", "url"),
        "shop-yours-password": ("password", "other-user"),
        "shop-far-password": ("password", "other-host"),
        "shop-cache-requirepass": ("restart", "cache", "web", "worker"),
        "shop-web-api-token": ("unknown", "web", "worker"),
        "shop-zone-api-token": ("unknown", "zone"),
        "shop-app-key": ("key", "zone"),
    }
    suspects = find_suspects(shop.project, shop.resolved, shop.plan)
    assert [left[:2] for left in suspects] == [("zone", ("SALT",)), (".env", ("OLD_TOKEN",))]

    (shop.directory / "compose.yaml").write_text(LOGINS + "  a: {image: app, env_file: app.env}")
    later = make_plan(resolve_project(shop.project), shop.plan.adoption, IMAGES.get)
    assert {credential.secret for credential in later.new} == {
        "shop-web-api-token",
        "shop-cache-requirepass",
    }


@pytest.mark.parametrize(
    ("old", "edit", "printed"),
    [
        ("", "", "<new>"),
        ('image"]', 'image", --mine]  # mine', "<new><--mine>"),
        ('["from the image"]', "[mine]", "<mine>"),
        ("; exec", "; printf mine; exec", "mine<new>"),
    ],
)
def test_regenerating_the_override_file_for_a_new_image_keeps_manual_edits(
    tmp_path, old, edit, printed
):
    compose = "services: {web: {image: app, environment: {API_TOKEN: of-the-web}}}"
    shop = AdoptedProject(tmp_path, {"compose.yaml": compose})
    image = Image(("printf", "<%s>"), ("new",), ("CMD", "printenv", "API_TOKEN"), has_shell=True)
    renewal = renew_override(shop, shop.override.replace(old, edit, 1), image)
    web = services_of(shop.project.resolve(renewal.override))["web"]
    assert shop.run("web", *web["entrypoint"], *web["command"]) == printed
    assert shop.run("web", *web["healthcheck"]["test"][1:]) == "of-the-web\n"
    assert ("your own `command`" in renewal.notes[-1]) == (edit == "[mine]")
    assert renew_override(shop, renewal.override, image).notes == []
    back = renew_override(shop, renewal.override, IMAGES["app"]).override
    assert not words_of(services_of(shop.project.resolve(back))["web"], "healthcheck")
    assert edit in back.replace('"--mine"', "--mine")
    again = services_of(shop.project.resolve(renew_override(shop, back, image).override))
    assert again["web"] == web


def adopt_scripts(tmp_path, scripts):
    services = {
        f"s{number}": {
            "image": "app",
            "entrypoint": ["/usr/bin/env"],
            "command": ["/bin/sh", "-ec", script],
            "healthcheck": {"test": script},
        }
        for number, script in enumerate(scripts)
    }
    compose = json.dumps({"services": services})
    return AdoptedProject(tmp_path, {"compose.yaml": compose, ".env": "TOKEN=first-value\n"})


def test_shell_metacharacters_in_a_rotated_secret_are_not_interpreted_by_service_scripts(tmp_path):
    scripts = [
        "printf %s ${TOKEN} | /bin/cat",
        "printf %s '${TOKEN}'",
        'printf %s "${TOKEN}"',
        """printf %s "$$(printf %s '${TOKEN}')" """,
        "# it's\n: \\' \"'\" $${HOME}; (printf %s ${TOKEN})",
    ]
    shop = adopt_scripts(tmp_path, scripts)
    shop.values["shop-token"] = rotated = f"a  b$x;/@&c * \\\n{HARD}"
    for name, service in shop.services.items():
        assert shop.run(name, *service["entrypoint"]) == rotated
        assert shop.run(name, *service["healthcheck"]["test"][1:]) == rotated
    assert renew_override(shop, shop.override, IMAGES["app"]).notes == []


def test_adopt_warns_about_a_script_that_may_execute_a_secret_as_shell_code(tmp_path):
    scripts = ["eval a ${TOKEN}", "`a ${TOKEN} b`", "cat <<E\n${TOKEN}\nE", "sh -c 'a ${TOKEN}'"]
    shop = adopt_scripts(tmp_path, scripts)
    assert sum("as shell code" in note for note in shop.plan.warnings()) == 2 * len(scripts)


CONFIGURED = """\
services:
  db: {image: postgres, environment: {POSTGRES_PASSWORD: of-the-database}}
  known:
    image: app
    entrypoint: [printenv, SETTINGS]
    environment:
      SETTINGS: |
        database: {user: shop, password: "of-the-database"}
        login:
          password: Harbour Lantern 71
  unknown: {image: app, environment: {SETTINGS: "password: of-the-database\\nadmin: swordfish"}}
  argument: {image: app, command: serve --db-pass of-the-argument --admin Harbour-Gate-72}
"""


def test_adopt_does_not_copy_text_that_might_be_secret_into_the_override_file(tmp_path):
    shop = AdoptedProject(tmp_path, {"compose.yaml": CONFIGURED})
    templates = [move.templates() for move in shop.plan.adoption.moves]
    assert not re.search("Harbour|swordfish", f"{shop.override}{templates}")
    original = environment_of(services_of(shop.resolved.configuration)["known"])["SETTINGS"]
    assert shop.run("known", *shop.services["known"]["entrypoint"]) == f"{original}\n"
    assert shop.values["shop-settings-password"] == "Harbour Lantern 71"
    assert len(shop.values) == 2
    assert "line 2 of SETTINGS" in shop.left["unknown", "SETTINGS"]
    assert "word 5 of command" in shop.left["argument", "command"]
    assert shop.plan_repair(shop.override).findings == []

    whole = Adoption("shop", "n1", "owner", Corrections(include=("unknown.SETTINGS",)))
    corrected = make_plan(shop.resolved, whole, IMAGES.get, ["argument.command"])
    override = render_override(corrected.adoption)
    assert corrected.left == []
    assert "swordfish" not in override
    assert "Gate" in override
    stored = [
        originals.Original(credential.secret, credential.value) for credential in corrected.new
    ]
    (note,) = list_notes(shop.resolved, [], stored)
    assert note.startswith("shop-settings contains the value of shop-postgres-password")


EDITED = {
    "compose.yaml": """\
services:
  web:
    image: app
    entrypoint: [printenv, URL, DSN]
    environment:
      URL: db://${DB_USER}:${PASSWORD}@db/${DB_NAME}
      DSN: host=db password=${PASSWORD}
  job: {image: app, command: "--password ${PASSWORD} --url db://me:literal-one@db/${DB_NAME}"}
  two: {image: app, environment: {URLS: "db://a:first-value@east db://b:second-value@west"}}
""",
    ".env": "PASSWORD=of-the-shop\nDB_USER=me\nDB_NAME=old\n",
}


@pytest.mark.parametrize("are_removed", [False, True])
def test_adopt_never_silently_ignores_a_later_edit_to_a_connection_string(tmp_path, are_removed):
    def edit(name, *pairs):
        text = shop.files()[name]
        for old, new in pairs:
            text = text.replace(old, new)
        (shop.directory / name).write_text(text)
        shop.resolved = resolve_project(shop.project)

    shop = AdoptedProject(tmp_path, EDITED)
    if are_removed:
        shop.remove_originals()
    edit(".env", ("=me", "=you"), ("=old", "=a$$b"))
    edit(
        "compose.yaml", ("{PASSWORD}\n", "{PASSWORD} sslmode=require\n"), ('/${DB_NAME}"', '/new"')
    )
    edit("compose.yaml", ("east", "@"), ("west", "east"), ("@@", "@west"))
    mine = shop.override.replace('"DSN"]', '"DSN", PWD]', 1)
    renewal = renew_override(shop, mine, IMAGES["app"])
    after = services_of(shop.project.resolve(renewal.override))
    assert after["web"]["entrypoint"][-1] == "PWD"
    assert shop.run("web", *after["web"]["entrypoint"][:-1]).splitlines() == [
        "db://you:of-the-shop@db/a$b",
        "host=db password=of-the-shop sslmode=require",
    ]
    printed = shop.run("job", *after["job"]["entrypoint"])
    assert printed == "--password|of-the-shop|--url|db://me:literal-one@db/new|"
    hidden = [originals.find_hidden_edits(shop.resolved, move) for move in renewal.adoption.moves]
    assert hidden == [[], ["URLS"], []]

    edit("compose.yaml", ("sslmode=require", "door=swordfish"))
    refused = renew_override(shop, renewal.override, IMAGES["app"])
    assert refused.override == renewal.override
    assert ["--harmless web.DSN" in note for note in refused.notes] == [True]


def test_removing_a_plaintext_password_keeps_an_identical_database_name_in_the_url(tmp_path):
    compose = "services: {web: {image: app, environment: {URL: 'db://me:${PASS}@db/${PASS}'}}}"
    shop = AdoptedProject(tmp_path, {"compose.yaml": compose, ".env": "PASS=shop\n"})
    assert shop.remove_originals()[".env"] == 'PASS=""\n'
    shop.resolved = resolve_project(shop.project)
    assert renew_override(shop, shop.override, IMAGES["app"]).override == shop.override


def test_adopt_lists_scripts_that_still_read_a_secret_from_its_plaintext_location(tmp_path):
    compose = """\
services:
  db:
    image: mariadb
    environment: {MYSQL_ROOT_PASSWORD: "${DBROOT}", MYSQL_DATABASE: "${DBNAME}"}
    labels: {job: "sh -c 'dump -p$$MYSQL_ROOT_PASSWORD'"}
  tls: {image: app, secrets: [key]}
secrets: {key: {file: tls.key}}
"""
    files = {
        ".env": "DBROOT=of-the-root\nDBNAME=shop\n",
        "tls.key": "of-the-file",
        "backup": "#!/bin/sh\n. ./.env\ndump -p${DBROOT} $DBNAME\n",
        "Makefile": "check:\n\topenssl pkey -in ./tls.key\n",
        "other.sh": "echo $DBNAME $OLD_DBROOT\n",
        "README.md": "Set DBROOT.\n",
    }
    shop = AdoptedProject(tmp_path, {"compose.yaml": compose, **files})
    expected = [
        ("`labels` of service db", ("MYSQL_ROOT_PASSWORD",), (), ""),
        ("Makefile", ("tls.key",), (2,), ""),
        ("backup", ("DBROOT",), (3,), ""),
    ]
    moves = shop.plan.adoption.moves
    assert find_readers(shop.project, shop.resolved, moves) == expected
    shop.remove_originals()
    assert find_readers(shop.project, resolve_project(shop.project), moves) == expected


@pytest.mark.parametrize("field", ["pre_start", "post_start", "pre_stop", "develop"])
def test_compose_lifecycle_hook_is_listed_as_a_possible_reader_of_secrets(tmp_path, field):
    compose = """\
services:
  web: {image: app, environment: {API_TOKEN: of-web}, secrets: [outside]}
  other: {image: app}
secrets: {outside: {external: true}}
"""
    shop = AdoptedProject(tmp_path, {"compose.yaml": compose})
    command = {"command": ["/migrate"]}
    for service in shop.resolved.configuration["services"].values():  # too new for this compose
        service[field] = {"watch": [{"exec": command}]} if field == "develop" else [command]
    readers = find_readers(shop.project, shop.resolved, shop.plan.adoption.moves)
    prefix = "sh /run/strongroom/with-secrets"  # the external secret occupies /run/secrets
    assert readers == [(f"`{field}` of service web", ("API_TOKEN",), (), prefix)]


def test_unrelated_variables_with_the_same_dummy_password_get_separate_secrets(tmp_path):
    compose = """\
services:
  api:
    image: app
    command: serve --on-error invalid
    environment:
      API_KEY: ${API_KEY:-invalid}
      API_KEY_READ_ONLY: ${API_KEY_READ_ONLY:-invalid}
      API_ALLOW_FROM: ${API_ALLOW_FROM:-invalid}
  db: {image: app, environment: {MYSQL_ROOT_PASSWORD: "${DBROOT}", OTHER_TOKEN: changeme}}
  web: {image: app, environment: {DBROOT: "${DBROOT}"}}
"""
    files = {"compose.yaml": compose, ".env": "DBROOT=changeme\n", "code.php": "echo 'invalid';"}
    shop = AdoptedProject(tmp_path, files)
    assert {credential.key: credential.secret for credential in shop.plan.new} == {
        "API_KEY": "shop-api-key",
        "API_KEY_READ_ONLY": "shop-api-key-read-only",
        "MYSQL_ROOT_PASSWORD": "shop-dbroot",
        "OTHER_TOKEN": "shop-other-token",
        "DBROOT": "shop-dbroot",
    }
    suspects = find_suspects(shop.project, shop.resolved, shop.plan)
    assert [left.names for left in suspects] == [("API_ALLOW_FROM",), ("command",)]
    values = {"api": [originals.Original("shop-api-key", "invalid")]}
    places = find_places(shop.project, shop.resolved, values)
    assert [place.where for place in places if place.secrets] == ["compose.yaml"]


def test_existing_container_still_gets_its_password_after_another_secret_is_adopted(tmp_path):
    compose = "services: {web: {image: app, command: '--password of-the-first', environment: {}}}"
    shop = AdoptedProject(tmp_path, {"compose.yaml": compose})
    (shop.directory / "compose.yaml").write_text(compose.replace("{}", "{TOKEN: of-the-second}"))
    shop.plan = make_plan(resolve_project(shop.project), shop.plan.adoption, IMAGES.get)
    shop.values["shop-token"] = "of-the-second"
    assert shop.run("web", *shop.services["web"]["entrypoint"]) == "--password|of-the-first|"


@pytest.mark.parametrize("has_second_file", [False, True])
def test_removal_keeps_the_order_of_mounts_or_says_that_up_recreates_the_container(
    tmp_path, has_second_file
):
    web = "services:\n  web:\n    volumes:\n      - ./{0}:/{0}\n"
    files = {"compose.yaml": f"{web.format('a')}    image: app\n    environment: [API_TOKEN=q7Vd8]"}
    if has_second_file:
        files["compose.override.yaml"] = web.format("b")
    shop = AdoptedProject(tmp_path, files)
    before = shop.project.resolve(shop.override)
    shop.remove_originals()
    after = shop.project.resolve(shop.override)
    steps = list_steps_after_reordering(shop.project, before, after)
    assert (services_of(before) != services_of(after)) == has_second_file
    assert ["the mounts of web have a new order" in step for step in steps] == (
        [True] if has_second_file else []
    )


WITH_ENV_FILES = {
    "compose.yaml": "services: {web: {image: app, env_file: web.env}}  # caf\u00e9\n",
    ".env": "TOWN=K\u00f6ln\n",
    "web.env": "API_TOKEN=gr\u00fc\u00dfe-q7Vd8\n",
}


@pytest.mark.parametrize(
    ("name", "encoding"),
    [("compose.yaml", "utf-16"), (".env", "utf-16"), (".env", "cp1252"), ("web.env", "cp1252")],
)
def test_project_with_a_file_that_is_not_utf_8_is_refused_before_any_plan(tmp_path, name, encoding):
    for file, text in WITH_ENV_FILES.items():
        (tmp_path / file).write_bytes(text.encode(encoding if file == name else "utf-8"))
    with pytest.raises(InvalidRequest, match=f"/{name} is not UTF-8"):
        resolve_project(find_project(tmp_path, ["compose.yaml"], [], ""))


@pytest.mark.parametrize("value", ["plain-q7Vd8", "gr\u00fc\u00dfe-q7Vd8", "q7Vd8-\u20ac-x"])
def test_copy_of_a_password_is_found_in_utf_16_of_either_byte_order(tmp_path, value):
    shop = AdoptedProject(tmp_path, WITH_ENV_FILES | {"web.env": f"API_TOKEN={value}\n"})
    encodings = ["utf-16", "utf-16-be", "utf-16-le"]
    for encoding in encodings:
        (shop.directory / encoding).write_bytes(f"notes\r\nlogin: {value}\r\n".encode(encoding))

    places = find_places(shop.project, shop.resolved, {"web": [originals.Original("key", value)]})

    found = {place.where: place.lines for place in places if place.kind == "other file"}
    assert found == dict.fromkeys(encodings, (2,))
