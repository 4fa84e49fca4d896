"""Tests `compose adopt` on a running project with PostgreSQL and its clients."""

import json
import os
import shlex
import subprocess
from urllib.parse import quote

import pytest

from strongroom.cluster.features.adopt.guard import add_guards
from strongroom.cluster.features.adopt.moves import Move
from tests.harness.clusters.running import wait_until
from tests.harness.servers.etcd_cluster import TOOLS

PASSWORD = "pa$s w'rd/4711@db"
TOKEN = "token-0815-of-the-worker"
QUEUE = "key-of-the-env-file"
LEGACY = "stays-with-the-legacy-service"
ADOPT = "strongroom compose adopt"
WITH_SECRETS = "sh /run/secrets/with-secrets"
QUERY = f"""{WITH_SECRETS} sh -c 'psql "$DATABASE_URL" -wAtc "$0"'"""
GUARD = "_passwords-are-in-strongroom--start-with-its-override-file"

# The official image's rules: the variable or its file, never both; an empty variable is not set;
# only a new database takes the password.
START = """\
set -eu
[ -z "${POSTGRES_PASSWORD:-}" ] || [ -z "${POSTGRES_PASSWORD_FILE:-}" ] || exit 1
password=${POSTGRES_PASSWORD:-$(cat "$POSTGRES_PASSWORD_FILE")}
PATH=$PATH:$(echo /usr/lib/postgresql/*/bin)
[ -d /tmp/data ] ||
echo "$password" | initdb -N -D /tmp/data --pwfile=/dev/fd/3 --auth=scram-sha-256 3<&0 >/dev/null
echo "host all all all scram-sha-256" >>/tmp/data/pg_hba.conf
exec postgres -D /tmp/data -k /tmp -c listen_addresses='*' -c fsync=off
"""
LOG_IN = """\
until psql "$DATABASE_URL" -wAtc "select 'logged in as $1'" 2>/dev/null; do sleep 0.2; done
exec sleep infinity
"""
COMPOSE = """\
# The shop.
x-quick: &quick {stop_signal: SIGKILL, user: postgres}
services:
  db:
    <<: *quick
    image: postgres:adopt
    environment:
      POSTGRES_PASSWORD: ${POSTGRES_PASSWORD:?set it}   # see .env
  web:
    <<: *quick
    image: shop-web:adopt
    environment:
      - DATABASE_URL=postgres://postgres:URL_PASSWORD@db/postgres  # the same password
    env_file: web.env
    healthcheck:
      test: psql "$$DATABASE_URL" -wc 'select 1'
      interval: 1s
      retries: 300
  worker:
    <<: *quick
    image: shop-web:adopt
    entrypoint: [sleep, infinity]
    secrets: [token]
  legacy:
    image: no-shell:adopt
    command: [none]
    profiles: [old]
    environment: {API_KEY: "${LEGACY_KEY}"}
secrets:
  token: {file: token.txt}
""".replace("URL_PASSWORD", quote(PASSWORD, safe=""))
ENV = f"POSTGRES_PASSWORD={json.dumps(PASSWORD).replace('$', '$$')} # old\nLEGACY_KEY={LEGACY}\n"


def _make_image(machine, name, script, command):
    changes = shlex.join(
        ["-c", 'ENTRYPOINT ["sh", "/start"]', "-c", f"CMD {json.dumps([command])}"]
    )
    machine.ok(
        f"cat >start; chmod 644 start; id=$(docker create {os.environ['DATABASE_IMAGE']} true)\n"
        f"docker cp start $id:/start; docker commit {changes} $id {name}; docker rm $id",
        script,
    )


class Shop:
    """Runs commands in the directory of a sample Compose project."""

    def __init__(self, machine, name="shop"):
        self.machine, self.directory = machine, machine.directory / name
        self.directory.mkdir()
        self.start = f"cd {name}\n"

    def run(self, script):
        done = self.machine.run(self.start + script)
        for value in (PASSWORD, quote(PASSWORD, safe=""), TOKEN, QUEUE, LEGACY):
            assert ADOPT not in script or value not in done.stdout + done.stderr
        return done

    def ok(self, script):
        done = self.run(script)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def refused(self, script):
        before = self.files()
        done = self.run(script)
        assert done.returncode == 1, done.stdout + done.stderr
        assert self.files() == before, done.stdout + done.stderr
        return done.stderr

    def files(self):
        return {path.name: path.read_text() for path in self.directory.iterdir()}

    def follow(self, steps):
        """Follow instructions that Strongroom printed: each item of `steps` contains a command in
        backticks. Run these commands in order, and return the JSON output of the last one.
        """
        script = " >&2\n".join(step.split("`")[1] for step in steps)
        script = script.replace("KEY_FILE", str(self.machine.unlock_key))
        return self.ok(script.replace("BACKUP", f"../{self.directory.name}.last") + " --json")

    def up(self):
        self.ok("docker-compose up -d --wait")
        wait_until(lambda: "logged in as web" in self.ok("docker-compose logs web"), "a login")


@pytest.fixture
def shop(machine):
    _make_image(machine, "postgres:adopt", START, "postgres")
    _make_image(machine, "shop-web:adopt", LOG_IN, "web")
    machine.ok("tar -c start | docker import - no-shell:adopt")
    made = Shop(machine)
    files = {
        "compose.yaml": COMPOSE,
        ".env": ENV,
        "token.txt": TOKEN,
        "web.env": f"QUEUE_KEY={QUEUE}",
    }
    for name, text in files.items():
        (made.directory / name).write_text(text)
    if machine.ok("docker-compose version --short").startswith("1."):
        assert "needs docker compose 2" in made.refused(ADOPT)
        made.start += f"PATH={TOOLS.resolve()}/compose/usr/bin:$PATH\n"
    return made


def _assert_nothing_starts_without_the_override(shop):
    shop.ok("docker-compose down")
    # The machine's own compose is 1.29 on the default engine.
    for compose in ("/srv/bin/docker-compose", "docker-compose"):
        for start in ("up -d", "up -d db", "up -d --no-deps web", "run -d --no-deps worker"):
            done = shop.run(f"{compose} -f compose.yaml {start}")
            assert shop.ok("docker ps -aq --filter label=com.docker.compose.project=shop") == ""
            assert done.returncode != 0, done.stderr
            assert GUARD in done.stderr, done.stderr


def _change_the_password_as_advised(shop):
    shop.ok(
        f"docker-compose exec -T worker env PGPASSWORD={shlex.quote(PASSWORD)} "
        "psql -h db -wc \"alter user postgres password 'changed'\"\n"
        "printf changed | strongroom secret rotate shop-postgres-password -"
    )
    wait_until(lambda: shop.ok("docker-compose logs web").count("logged in") == 2, "a new login")


def test_adopt_moves_secrets_of_a_running_project_and_removes_the_plaintext(shop):
    remove = f"{ADOPT} --remove-originals --unlock-key-file {shop.machine.unlock_key} --backup"
    shop.up()
    shop.ok("strongroom backup create ../early.backup")

    plan = json.loads(shop.ok(f"{ADOPT} --json"))
    ways = {row["service"]: row["way"] for row in plan["moved"]}
    assert ways == {"db": "file", "web": "wrapper", "worker": "secrets"}
    assert [entry["service"] for entry in plan["left"] if "no /bin/sh" in entry["reason"]] == [
        "legacy"
    ]
    places = {place["where"] for place in plan["on_disk"] if place["secrets"]}
    assert places == {
        "compose.yaml",
        ".env",
        "token.txt",
        "web.env",
        "shop-db-1",
        "shop-web-1",
    }

    applied = json.loads(shop.ok(f"{ADOPT} --apply --json"))
    shop.ok("strongroom backup create ../shop.backup")
    assert "was not recreated" in shop.refused(f"{remove} ../shop.backup --application-works")
    shop.up()
    assert "the backup lacks" in shop.refused(f"{remove} ../early.backup --application-works")
    assert "--application-works" in shop.refused(f"{remove} ../shop.backup")
    (shop.directory / "token.txt").write_text("only-in-this-file")
    assert "was changed" in shop.refused(f"{remove} ../shop.backup --application-works")
    (shop.directory / "token.txt").write_text(TOKEN)
    shop.ok(
        "strongroom service update shop-worker --secret source=shop-token,target=token,version=1\n"
        "printf second | strongroom secret rotate shop-token -\n"
        "strongroom backup create ../rotated.backup"
    )
    assert "other bytes" in shop.refused(f"{remove} ../rotated.backup --application-works")
    shop.ok("strongroom secret rollback shop-token")

    removed = json.loads(shop.follow(applied["next_steps"][-2:]))
    left = [(place["where"], place["secrets"]) for place in removed["on_disk"] if place["secrets"]]
    assert left == [(".env", ["legacy.API_KEY"])]
    files = shop.files()
    assert sorted(files) == [".env", "compose.override.yaml", "compose.yaml", "web.env"]
    assert files[".env"] == f"POSTGRES_PASSWORD=moved-to-strongroom # old\nLEGACY_KEY={LEGACY}\n"
    unguarded = files["compose.yaml"].replace(f'    volumes: ["{GUARD}:/run/secrets"]\n', "")
    assert unguarded == COMPOSE.replace(quote(PASSWORD, safe=""), "moved-to-strongroom")

    _assert_nothing_starts_without_the_override(shop)
    shop.up()
    assert shop.ok("docker-compose exec -T worker cat /run/secrets/token") == TOKEN
    log_in = f"env PGPASSWORD={shlex.quote(PASSWORD)} psql -h db -wAtc 'select 42'"
    assert shop.ok(f"docker-compose exec -T worker {log_in}") == "42\n"
    assert shop.ok(f"docker-compose exec -T web {QUERY} 'select 42'") == "42\n"
    printed = shop.ok(f"docker-compose exec -T db {WITH_SECRETS} printenv POSTGRES_PASSWORD")
    assert printed == f"{PASSWORD}\n"
    assert "4711" not in shop.ok("docker inspect -f '{{.Config.Env}} {{.Args}}' $(docker ps -aq)")
    for again in (f"{ADOPT} --apply", f"{ADOPT} --remove-originals"):
        assert json.loads(shop.ok(f"{again} --json"))["result"] == "unchanged"
    assert shop.files() == files
    _change_the_password_as_advised(shop)


LASTING = """\
x-all: &all {stop_signal: SIGKILL, user: postgres}
services:
  db:
    <<: *all
    image: postgres:wiki
    environment: {POSTGRES_PASSWORD: first-password}
  web:
    <<: *all
    image: wiki-web
    environment:
      DATABASE_URL: postgres://postgres:first-password@db/postgres
      API_TOKEN: another-value
  job:
    <<: *all
    image: wiki-web
    environment: {DATABASE_URL: "postgres://postgres:first-password@db/postgres"}
"""


def test_database_logins_keep_working_when_compose_adopt_is_rerun_with_changes(machine):
    def await_logins(name, count):
        def have_logged_in():
            logs = (machine.ok(f"docker logs wiki-{service}-1") for service in ("web", "job"))
            return all(log.count(f"logged in as {name}") >= count for log in logs)

        wait_until(have_logged_in, f"login {count} as {name}", 180)

    _make_image(machine, "postgres:wiki", START, "postgres")
    _make_image(machine, "wiki-web", LOG_IN, "web")
    wiki = Shop(machine, "wiki")
    wiki.start += f"PATH={TOOLS.resolve()}/compose/usr/bin:$PATH\n"
    (wiki.directory / "compose.yaml").write_text(LASTING)
    name_job = f"{ADOPT} --apply --json --secret-name job.DATABASE_URL"
    steps = json.loads(wiki.ok(f"{name_job}=split"))["next_steps"]
    assert json.loads(wiki.follow(steps))["result"] == "removed"
    await_logins("web", 1)
    assert "different values" in wiki.refused(f"{name_job}=wiki-api-token")
    merged = json.loads(wiki.ok(f"{name_job}=wiki-postgres-password"))
    wiki.ok(merged["next_steps"][-1].split("`")[1])
    assert "split" not in wiki.ok("strongroom secret ls -q")

    wiki.ok(
        f"docker-compose exec -T web {QUERY} \"alter user postgres password 'changed'\"\n"
        "printf changed | strongroom secret rotate wiki-postgres-password -"
    )
    await_logins("web", 2)

    _make_image(machine, "wiki-web", LOG_IN, "updated")
    wiki.ok("""sed -i 's/^  "web":/&\\n    hostname: mine/' compose.override.yaml""")
    assert "stale wrapper" in wiki.ok(ADOPT)
    wiki.ok(f"{ADOPT} --apply; docker-compose up -d")
    await_logins("updated", 1)
    assert wiki.ok("docker-compose exec -T web cat /etc/hostname") == "mine\n"
    assert wiki.ok(f"docker-compose exec -T web {QUERY} 'select 42'") == "42\n"


@pytest.mark.parametrize("compose", ["docker-compose", "compose/usr/bin/docker-compose"])
def test_migrated_service_in_a_compose_profile_refuses_to_start_without_the_override_file(compose):
    program = str(TOOLS.resolve() / compose) if "/" in compose else compose
    job = {"image": os.environ["BASE_IMAGE"], "command": "true", "network_mode": "none"}
    text = json.dumps({"services": {"job": {**job, "profiles": ["rare"]}}})
    guarded = add_guards(text, [Move("job", "rare-job", "/run/secrets")])
    for start in ("up", "run"):
        command = ["on-host", program, "-p", "rare", "-f", "-", start, "-d", "job"]
        done = subprocess.run(command, input=guarded, capture_output=True, text=True, check=False)
        assert done.returncode != 0, done.stderr
        assert GUARD in done.stderr, done.stderr
