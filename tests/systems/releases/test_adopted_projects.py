"""`compose adopt` repairs projects that earlier releases adopted, and keeps the user's edits."""

import json
import subprocess

import pytest

from tests.harness.clients.config_readers import build_path_with_compose
from tests.harness.clusters.running import empty_cluster
from tests.harness.release.releases import NEW, V3, V4, V5, ReleaseCluster

COMPOSE = """\
services:
  worker:
    image: goauthentik/server
    env_file: .env
  blog:
    image: wordpress
    environment: {WORDPRESS_API_KEY: key-of-the-blog, OTHER_TOKEN: token-of-the-blog}
"""
ENV = "AUTHENTIK_BOOTSTRAP_PASSWORD='first $admin'\nAUTHENTIK_SECRET_KEY=signs-cookies\n"
# There is no engine: every image prints variables, and no container exists.
DOCKER = """\
#!/bin/sh
[ "$1" != image ] || echo '[{"Config": {"Entrypoint": ["printenv"], "Cmd": ["OTHER_TOKEN"]}}]'
[ "$1" != compose ]
"""
# The edits of --remove-originals, without its check of the containers. Run by 0.3.0.
REMOVE = """\
from pathlib import Path
from strongroom.cluster.cli.adopt import credentials, override, project, removal
shop = project.find_project(Path(), [], [], "")
text = shop.override.read_text()
moves = override.parse_override(text).moves
edits = removal.plan_removal(shop, credentials.resolve_project(shop), moves)
removal.carry_out(shop, edits, [text])
"""


class Shop:
    """A sample Compose project with a real cluster and a stub `docker` command."""

    def __init__(self, cluster, tmp_path):
        site = ReleaseCluster.initialise(cluster, NEW, NEW)
        self.agent = site.add_agent(NEW)
        self.env = {
            "PATH": build_path_with_compose(tmp_path),
            "XDG_CONFIG_HOME": str(site.admin.home),
        }
        (tmp_path / "docker").write_text(DOCKER)
        (tmp_path / "docker").chmod(0o755)
        self.directory = tmp_path / "shop"
        self.directory.mkdir()
        (self.directory / "compose.yaml").write_text(COMPOSE)
        (self.directory / ".env").write_text(ENV)

    def run(self, *words, **variables):
        env = self.env | variables
        return subprocess.run(
            words, cwd=self.directory, env=env, capture_output=True, text=True, check=False
        )

    def ok(self, *words, **variables):
        done = self.run(*words, **variables)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def adopt(self, release, *flags):
        return json.loads(
            self.ok(release.program("strongroom"), "compose", "adopt", "--json", *flags)
        )

    def files(self):
        return {path.name: path.read_text() for path in self.directory.iterdir()}

    def edit(self, name, old, new):
        assert old in self.files()[name]
        (self.directory / name).write_text(self.files()[name].replace(old, new))

    def start(self, name):
        """Simulate starting the container of the Compose service `name`: run its command as a local
        process, with the service's secrets. Return the standard output.
        """
        printed = self.ok("docker-compose", "config", "--format", "json").replace("$$", "$")
        service = json.loads(printed)["services"][name]
        volume = self.directory.parent
        (volume / "strongroom.sh").write_bytes(
            self.agent.read(f"shop-{name}", "strongroom.sh") or b""
        )
        words = [*(service.get("entrypoint") or ["printenv"]), *(service.get("command") or ())]
        variables = {key: value for key, value in service.get("environment", {}).items() if value}
        return self.run(
            *(word.replace("/run/secrets", str(volume)) for word in words), **variables
        ).stdout


@pytest.fixture
def shop(tmp_path):
    with empty_cluster() as cluster:
        yield Shop(cluster, tmp_path)


def assert_failed_repair_advises_no_start(shop):
    docker = shop.directory.parent / "docker"
    docker.write_text("#!/bin/sh\nexit 1\n")  # it has no image
    failed = shop.run(NEW.program("strongroom"), "compose", "adopt", "--apply")
    docker.write_text(DOCKER)
    assert failed.returncode == 1
    assert "cannot be repaired" in failed.stderr
    assert "up -d" not in failed.stdout
    assert "--remove-originals" not in failed.stdout


@pytest.mark.threat("T-181")
def test_adopt_repairs_files_written_by_0_3_0_and_keeps_user_edits(shop):
    shop.adopt(V3, "--apply")
    assert_failed_repair_advises_no_start(shop)
    shop.ok(V3.program("python"), "-c", REMOVE)
    own = '  "worker":\n    command: [AUTHENTIK_BOOTSTRAP_PASSWORD]  # mine\n'
    shop.edit("compose.override.yaml", '  "worker":\n', own)
    shop.edit("compose.override.yaml", '"sh", "printenv"]', '"sh", "printenv", WORDPRESS_API_KEY]')
    shop.edit("compose.yaml", "wordpress\n", "wordpress:6  # mine\n")
    without_override = ("docker-compose", "-f", "compose.yaml", "config")
    shop.ok(*without_override)
    assert shop.start("worker").startswith("file:///run/secrets/")
    assert shop.start("blog") == "token-of-the-blog\n"

    before = shop.files()
    plan = shop.adopt(NEW)
    assert plan["result"] == "planned"
    assert shop.files() == before
    assert [note.partition("change at the application: ")[2] for note in plan["notes"]] == [
        "shop-other-token, shop-wordpress-api-key",
        "shop-authentik-bootstrap-password, shop-authentik-secret-key",
        "shop-wordpress-api-key",
        "shop-authentik-bootstrap-password",
    ]

    applied = shop.adopt(NEW, "--apply")
    assert applied["notes"] == plan["notes"]
    assert any("-f compose.override.yaml` as the last" in step for step in applied["next_steps"])
    assert shop.start("worker") == "first $admin\n"
    assert shop.start("blog") == "key-of-the-blog\ntoken-of-the-blog\n"
    refused = shop.run(*without_override)
    assert refused.returncode != 0
    assert "override-file" in refused.stderr
    after = shop.files()
    assert "".join(after.values()).count("# mine") == 2
    again = shop.adopt(NEW, "--apply")
    assert again["result"] == "unchanged"
    assert again["notes"] == []
    assert shop.files() == after

    (shop.directory / "compose.override.yaml").unlink()
    lost = shop.run(NEW.program("strongroom"), "compose", "adopt", "--apply")
    assert lost.returncode == 1
    assert "restore the override" in lost.stderr


SPLIT = """\
services:
  db: {image: postgres, environment: {POSTGRES_PASSWORD: of-the-database}}
  web:
    image: app
    command: [URL]
    environment:
      URL: postgres://postgres:of-the-database@db/{{x}}
      DB_PASS: of-the-database
"""


def test_compose_adopt_keeps_duplicate_secrets_from_release_0_3_0_until_told_to_merge_them(shop):
    (shop.directory / "compose.yaml").write_text(SPLIT)
    moved = [row["secrets"] for row in shop.adopt(V3, "--apply")["moved"]]
    shop.edit("compose.override.yaml", '  "web":\n', '  "web":  # mine\n')
    before = shop.files()
    rerun = shop.adopt(NEW, "--apply")
    assert [row["secrets"] for row in rerun["moved"]] == moved
    assert shop.files() == before
    assert b"@db/{{x}}" in shop.agent.read("shop-web", "with-secrets")

    merge = [f"--secret-name=web.{name}=shop-postgres-password" for name in ("URL", "DB_PASS")]
    results = [shop.adopt(NEW, "--apply", *merge)["result"] for _ in range(2)]
    assert results == ["applied", "unchanged"]
    assert "# mine" in shop.files()["compose.override.yaml"]
    (shop.directory / "new").write_text("new@1")
    rotated = shop.run(
        NEW.program("strongroom"), "secret", "rotate", "shop-postgres-password", "new"
    )
    assert "only once" in rotated.stderr
    assert shop.start("web") == "postgres://postgres:new%401@db/{{x}}\n"


SCRIPTED = """\
services:
  web:
    image: app
    entrypoint: [/bin/sh, -c]
    command: ["printf %s --password ${TOKEN}"]
  edited: {extends: web, command: ["echo old --password ${TOKEN}"]}
"""


def test_compose_adopt_fixes_or_reports_unsafe_shell_commands_written_by_release_0_3_0(shop):
    (shop.directory / "compose.yaml").write_text(SCRIPTED)
    (shop.directory / ".env").write_text("TOKEN=first-value")
    shop.adopt(V3, "--apply")
    shop.edit("compose.override.yaml", "'echo old", "'echo mine")
    shop.adopt(NEW, "--apply")
    (shop.directory / "new").write_text("a b$x;/@&c")
    shop.ok(NEW.program("strongroom"), "secret", "rotate", "shop-token", "new")
    assert shop.start("web") == "--passworda b$x;/@&c"
    (note,) = shop.adopt(NEW)["notes"]
    assert note.split()[0] == "edited"
    assert "as shell code" in note


COPIED = """\
services:
  db: {image: postgres, environment: {POSTGRES_PASSWORD: "${DB_PASSWORD}"}}
  app:
    image: app
    command: [SETTINGS]
    environment:
      SETTINGS: |
        login:
          password: Harbour-Lantern-71
        database:
          password: ${DB_PASSWORD}
        door: swordfish
        theme: evening
  api: {image: app, environment: {API_KEY: invalid, API_ALLOW_FROM: invalid}}
"""


def test_adopt_removes_passwords_that_0_4_0_copied_into_the_override_file(shop):
    (shop.directory / "compose.yaml").write_text(COPIED)
    (shop.directory / ".env").write_text("DB_PASSWORD=of-the-database\n")
    moved = [row["secrets"] for row in shop.adopt(V4, "--apply")["moved"]]
    (shop.directory / ".env").write_text('DB_PASSWORD=""\n')
    settings = shop.start("app")
    assert "Harbour" in shop.files()["compose.override.yaml"]

    applied = shop.adopt(NEW, "--apply")
    notes = "\n".join(applied["notes"])
    assert "copied the value of shop-settings-password into compose.override.yaml" in notes
    assert "copy of text in line 5, 6 of SETTINGS" in notes
    assert "api (API_ALLOW_FROM) shares shop-api-key" in notes
    assert "api: without the override" not in notes
    shop.ok(NEW.program("strongroom"), *notes.partition("`strongroom ")[2].split("`")[0].split())
    moved[2].insert(0, "shop-settings-password")
    assert [row["secrets"] for row in applied["moved"]] == moved
    assert shop.start("app") == settings

    shop.edit("compose.yaml", "swordfish", "${DOOR_PASSWORD}")
    shop.edit(".env", "\n", "\nDOOR_PASSWORD=swordfish\n")
    shop.adopt(NEW, "--apply", "--harmless", "app.SETTINGS")
    copies = shop.files()["compose.override.yaml"].encode()
    copies += shop.agent.read("shop-app", "with-secrets")
    assert b"Harbour" not in copies
    assert b"swordfish" not in copies
    again = shop.adopt(NEW, "--apply")
    assert again["result"] == "unchanged"
    assert shop.start("app") == settings
    assert not any(note.startswith("app") for note in again["notes"])


CHECKED = """\
services:
  db:
    image: mysql:8.4
    environment: {MYSQL_ROOT_PASSWORD: of-mysql}
    healthcheck: {test: [CMD-SHELL, "mysqladmin ping -P 3306 -p$$MYSQL_ROOT_PASSWORD || exit 1"]}
  cache:
    image: redis:8
    environment: {REDIS_PASSWORD: of-redis}
    healthcheck: {test: [CMD-SHELL, "redis-cli -a $${REDIS_PASSWORD} ping"]}
  pg:
    image: postgres:18
    environment: {POSTGRES_PASSWORD: of-postgres}
    healthcheck: {test: [CMD-SHELL, "PGPASSWORD=$${POSTGRES_PASSWORD} psql --command 'SELECT 1'"]}
  web: {image: shop, environment: {API_KEY: of-the-shop}}
"""


@pytest.mark.parametrize(
    ("earlier", "services"),
    [(V4, ["cache", "db", "pg", "web"]), (V5, ["web"])],
    ids=["0.4.0", "0.5.0"],
)
def test_compose_adopt_migrates_passwords_of_databases_with_common_health_checks(
    shop, earlier, services
):
    """In release 0.5.0, `compose adopt` mistook a word in common database health checks for a
    password, and so did not migrate those databases. Running the current version on the same
    project must migrate them.
    """

    def list_moved(report):
        return sorted({row["service"] for row in report["moved"]})

    (shop.directory / "compose.yaml").write_text(CHECKED)
    (shop.directory / ".env").unlink()
    assert list_moved(shop.adopt(earlier, "--apply")) == services
    applied = shop.adopt(NEW, "--apply")
    assert list_moved(applied) == ["cache", "db", "pg", "web"]
    assert [note for note in applied["notes"] if "--harmless" in note] == []
    assert "of-" not in shop.ok("docker-compose", "config")


SHARED_FILE = """\
services:
  db: {image: postgres, env_file: .env}
  web: {image: app, env_file: .env, entrypoint: [printenv, DATABASE_URL]}
"""


def test_compose_adopt_suggests_flags_that_merge_duplicate_secrets_from_release_0_5_0(shop):
    (shop.directory / "compose.yaml").write_text(SHARED_FILE)
    url = "postgres://postgres:{}@db/shop\n"
    env = f"POSTGRES_PASSWORD=first-one\nDATABASE_URL={url.format('first-one')}"
    (shop.directory / ".env").write_text(env)
    shop.adopt(V5, "--apply")
    before, again = shop.files(), shop.adopt(NEW, "--apply")
    assert again["result"] == "unchanged"
    assert shop.files() == before

    (note,) = (note for note in again["notes"] if "locks it out" in note)
    shop.adopt(NEW, *note.partition("merge them with ")[2].split())
    rotate = f"printf second-one | {NEW.program('strongroom')} secret rotate shop-postgres-password"
    shop.ok("/bin/sh", "-c", rotate)
    assert shop.start("web") == url.format("second-one")
