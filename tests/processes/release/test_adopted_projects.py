"""`compose adopt` repairs projects that earlier releases adopted, and keeps the user's edits."""

import json
import subprocess

import pytest

from tests.harness.clients.config_readers import build_path_with_compose
from tests.harness.clusters.running import empty_cluster, wait_until
from tests.harness.release.releases import NEW, PREVIOUS, ReleaseCluster
from tests.processes.release.resuming import resume_cluster
from tests.vectors.saved_clusters import load_cluster

# There is no engine: every image prints variables, and no container exists.
DOCKER = """\
#!/bin/sh
[ "$1" != image ] || echo '[{"Config": {"Entrypoint": ["printenv"], "Cmd": ["OTHER_TOKEN"]}}]'
[ "$1" != compose ]
"""


class Shop:
    """An adopted Compose project with its cluster and a stub `docker` command."""

    def __init__(self, site):
        base = site.cluster.base
        self.agent = site.start_agent()
        self.moved = site.expected["output"]["compose adopt --apply"]["moved"]
        """What the earlier release reported as moved."""
        self.env = site.clock | {
            "PATH": build_path_with_compose(base),
            "XDG_CONFIG_HOME": str(site.admin.home),
        }
        (base / "docker").write_text(DOCKER)
        (base / "docker").chmod(0o755)
        self.directory = base / "shop"
        for service in site.expected["files"]:
            wait_until(lambda s=service: self.agent.mount(s).joinpath("..data").exists(), service)

    def run(self, *words, **variables):
        env = self.env | variables
        return subprocess.run(
            words, cwd=self.directory, env=env, capture_output=True, text=True, check=False
        )

    def ok(self, *words, **variables):
        done = self.run(*words, **variables)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def adopt(self, *flags):
        return json.loads(self.ok(NEW.program("strongroom"), "compose", "adopt", "--json", *flags))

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
def shop(request):
    with resume_cluster(load_cluster(f"adopted_{request.param}")) as site:
        yield Shop(site)


def adopted(*names):
    """Give a test the saved projects with these names, whose compose files are in the archives."""
    return pytest.mark.parametrize("shop", names, indirect=True)


def assert_failed_repair_advises_no_start(shop):
    docker = shop.directory.parent / "docker"
    docker.write_text("#!/bin/sh\nexit 1\n")  # it has no image
    with_originals = shop.directory.parent / "admin/with-originals"
    shop.directory, own = with_originals.rename(with_originals.with_name("shop")), shop.directory
    failed = shop.run(NEW.program("strongroom"), "compose", "adopt", "--apply")
    shop.directory = own
    docker.write_text(DOCKER)
    assert failed.returncode == 1
    assert "cannot be repaired" in failed.stderr
    assert "up -d" not in failed.stdout
    assert "--remove-originals" not in failed.stdout


@pytest.mark.threat("T-181")
@adopted("v0_3_0_applied")
def test_adopt_repairs_files_written_by_0_3_0_and_keeps_user_edits(shop):
    assert_failed_repair_advises_no_start(shop)
    own = '  "worker":\n    command: [AUTHENTIK_BOOTSTRAP_PASSWORD]  # mine\n'
    shop.edit("compose.override.yaml", '  "worker":\n', own)
    shop.edit("compose.override.yaml", '"sh", "printenv"]', '"sh", "printenv", WORDPRESS_API_KEY]')
    shop.edit("compose.yaml", "wordpress\n", "wordpress:6  # mine\n")
    without_override = ("docker-compose", "-f", "compose.yaml", "config")
    shop.ok(*without_override)
    assert shop.start("worker").startswith("file:///run/secrets/")
    assert shop.start("blog") == "token-of-the-blog\n"

    before = shop.files()
    plan = shop.adopt()
    assert plan["result"] == "planned"
    assert shop.files() == before
    assert [note.partition("change at the application: ")[2] for note in plan["notes"]] == [
        "shop-other-token, shop-wordpress-api-key",
        "shop-authentik-bootstrap-password, shop-authentik-secret-key",
        "shop-wordpress-api-key",
        "shop-authentik-bootstrap-password",
    ]

    applied = shop.adopt("--apply")
    assert applied["notes"] == plan["notes"]
    assert any("-f compose.override.yaml` as the last" in step for step in applied["next_steps"])
    assert shop.start("worker") == "first $admin\n"
    assert shop.start("blog") == "key-of-the-blog\ntoken-of-the-blog\n"
    refused = shop.run(*without_override)
    assert refused.returncode != 0
    assert "override-file" in refused.stderr
    after = shop.files()
    assert "".join(after.values()).count("# mine") == 2
    again = shop.adopt("--apply")
    assert again["result"] == "unchanged"
    assert again["notes"] == []
    assert shop.files() == after

    (shop.directory / "compose.override.yaml").unlink()
    lost = shop.run(NEW.program("strongroom"), "compose", "adopt", "--apply")
    assert lost.returncode == 1
    assert "restore the override" in lost.stderr


@pytest.mark.long
@adopted("v0_3_0_split")
def test_compose_adopt_keeps_duplicate_secrets_from_release_0_3_0_until_told_to_merge_them(shop):
    moved = [row["secrets"] for row in shop.moved]
    shop.edit("compose.override.yaml", '  "web":\n', '  "web":  # mine\n')
    before = shop.files()
    rerun = shop.adopt("--apply")
    assert [row["secrets"] for row in rerun["moved"]] == moved
    assert shop.files() == before
    assert b"@db/{{x}}" in shop.agent.read("shop-web", "with-secrets")

    merge = [f"--secret-name=web.{name}=shop-postgres-password" for name in ("URL", "DB_PASS")]
    results = [shop.adopt("--apply", *merge)["result"] for _ in range(2)]
    assert results == ["applied", "unchanged"]
    assert "# mine" in shop.files()["compose.override.yaml"]
    (shop.directory / "new").write_text("new@1")
    rotated = shop.run(
        NEW.program("strongroom"), "secret", "rotate", "shop-postgres-password", "new"
    )
    assert "only once" in rotated.stderr
    assert shop.start("web") == "postgres://postgres:new%401@db/{{x}}\n"


@pytest.mark.long
@adopted("v0_3_0_scripted")
def test_compose_adopt_fixes_or_reports_unsafe_shell_commands_written_by_release_0_3_0(shop):
    shop.edit("compose.override.yaml", "'echo old", "'echo mine")
    shop.adopt("--apply")
    (shop.directory / "new").write_text("a b$x;/@&c")
    shop.ok(NEW.program("strongroom"), "secret", "rotate", "shop-token", "new")
    assert shop.start("web") == "--passworda b$x;/@&c"
    (note,) = shop.adopt()["notes"]
    assert note.split()[0] == "edited"
    assert "as shell code" in note


@pytest.mark.long
@adopted("v0_4_0_copied")
def test_adopt_removes_passwords_that_0_4_0_copied_into_the_override_file(shop):
    moved = [row["secrets"] for row in shop.moved]
    (shop.directory / ".env").write_text('DB_PASSWORD=""\n')
    settings = shop.start("app")
    assert "Harbour" in shop.files()["compose.override.yaml"]

    applied = shop.adopt("--apply")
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
    shop.adopt("--apply", "--harmless", "app.SETTINGS")
    copies = shop.files()["compose.override.yaml"].encode()
    copies += shop.agent.read("shop-app", "with-secrets")
    assert b"Harbour" not in copies
    assert b"swordfish" not in copies
    again = shop.adopt("--apply")
    assert again["result"] == "unchanged"
    assert shop.start("app") == settings
    assert not any(note.startswith("app") for note in again["notes"])


@pytest.mark.long
@pytest.mark.parametrize(
    ("shop", "services"),
    [("v0_4_0_checked", ["cache", "db", "pg", "web"]), ("v0_5_0_checked", ["web"])],
    indirect=["shop"],
)
def test_compose_adopt_migrates_passwords_of_databases_with_common_health_checks(shop, services):
    """In release 0.5.0, `compose adopt` mistook a word in common database health checks for a
    password, and so did not migrate those databases. Running the current version on the same
    project must migrate them.
    """

    def list_moved(rows):
        return sorted({row["service"] for row in rows})

    assert list_moved(shop.moved) == services
    applied = shop.adopt("--apply")
    assert list_moved(applied["moved"]) == ["cache", "db", "pg", "web"]
    assert [note for note in applied["notes"] if "--harmless" in note] == []
    assert "of-" not in shop.ok("docker-compose", "config")


@pytest.mark.long
@adopted("v0_5_0_shared_file")
def test_compose_adopt_suggests_flags_that_merge_duplicate_secrets_from_release_0_5_0(shop):
    url = "postgres://postgres:{}@db/shop\n"
    before, again = shop.files(), shop.adopt("--apply")
    assert again["result"] == "unchanged"
    assert shop.files() == before

    (note,) = (note for note in again["notes"] if "locks it out" in note)
    shop.adopt(*note.partition("merge them with ")[2].split())
    rotate = f"printf second-one | {NEW.program('strongroom')} secret rotate shop-postgres-password"
    shop.ok("/bin/sh", "-c", rotate)
    assert shop.start("web") == url.format("second-one")


@pytest.mark.long
@adopted("v0_9_0_applied")
def test_project_that_0_9_0_adopted_needs_no_repair(shop):
    before = shop.files()
    assert shop.adopt("--apply")["result"] == "unchanged"
    assert shop.files() == before
    assert shop.start("blog") == "token-of-the-blog\n"


def test_adopt_stores_no_encryption_key_at_a_manager_that_would_keep_one_earlier_value(tmp_path):
    files = {
        "compose.yaml": (
            "services:\n  db:\n    image: postgres\n"
            '    environment: {POSTGRES_PASSWORD: "${FERNET_KEY:?}"}\n'
        ),
        ".env": "FERNET_KEY=only-copy-of-it\n",
    }
    project = tmp_path / "shop"
    project.mkdir()
    for name, text in files.items():
        (project / name).write_text(text)
    with empty_cluster() as cluster:
        site = ReleaseCluster.initialise(cluster, PREVIOUS, NEW)
        site.add_agent(PREVIOUS)
        env = {
            "PATH": build_path_with_compose(cluster.base),
            "XDG_CONFIG_HOME": str(site.admin.home),
        }
        words = (NEW.program("strongroom"), "compose", "adopt", project, "--apply")
        done = subprocess.run(words, env=env, capture_output=True, text=True, check=False)
        assert "earlier release" in done.stderr
        assert done.returncode == 1
        assert site.admin.json("secret", "ls") == []
    assert {path.name: path.read_text() for path in project.iterdir()} == files
