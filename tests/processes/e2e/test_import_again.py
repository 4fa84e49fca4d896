"""Import `.env` files repeatedly, with interpolated or stale entries, and check a node's files."""

import re
import shlex
from itertools import count

import pytest

from strongroom.cluster.cli.main import main
from strongroom.cluster.features.imports import service_files
from tests.harness.clusters.command_line import open_admin_shell
from tests.harness.clusters.running import running_cluster, wait_until
from tests.harness.documentation.how_to_pages import PAGES
from tests.harness.documentation.pages import read_section

pytestmark = pytest.mark.needs_root

ENV = "HOST=db\nDB_PASSWORD=c4n4ry\nURL=redis://äpp:${DB_PASSWORD}@${HOST}/?token=c4n4-{{\n"
NUMBERS = count()


def build_url(password, host="db"):
    return f"redis://äpp:{password}@{host}/?token=c4n4-{{{{"


@pytest.fixture(scope="module")
def cluster():
    with running_cluster(agents=1) as running:
        yield running


class Project:
    """A test application: a `.env` file, and the service into which it is imported."""

    def __init__(self, cluster, directory, capfd):
        self.cluster, self.directory, self.capfd = cluster, directory, capfd
        self.name = f"app{next(NUMBERS)}"

    def run(self, *words, code=0):
        result = main(list(words))
        output = "".join(self.capfd.readouterr())
        assert result == code, output
        assert "c4n4" not in output, output
        return output

    def write(self, name, content):
        (self.directory / name).write_text(content)
        (self.directory / name).chmod(0o600)
        return str(self.directory / name)

    def import_env(self, content, *words, code=0):
        file = self.write(".env", content)
        return self.run("secret", "import", file, *words, "--service", self.name, code=code)

    def import_url_as_one_secret(self):
        """Import `ENV` as an earlier release did, and return the output."""
        self.import_env(ENV, "URL")
        return self.import_env(ENV)

    def rotate(self, suffix, value):
        self.run("secret", "rotate", f"{self.name}-{suffix}", self.write("value", value))

    def run_advice(self, output, purpose):
        (command,) = re.findall(rf"to {purpose}[^`\n]*`strongroom ([^`]*)`", output)
        return self.run(*shlex.split(command))

    def read(self, target):
        return self.cluster.agents[0].read(self.name, target).decode()

    def fetch_references(self):
        spec = self.cluster.ok("GET", f"/v1/services/{self.name}")["spec"]
        return {file["target"]: file for file in spec["references"]}


@pytest.fixture
def app(cluster, tmp_path, monkeypatch, capfd):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(open_admin_shell(cluster).home))
    monkeypatch.delenv("STRONGROOM_CONTEXT", raising=False)
    return Project(cluster, tmp_path, capfd)


@pytest.mark.threat("T-145")
def test_url_imported_as_a_template_is_updated_when_its_password_is_rotated(app):
    """`secret import --service` turns a URL that contains a password into a template that refers
    to the password's secret. The rest of the URL is stored in secrets too, because it may be
    sensitive and operators can read templates.
    """
    keys = ("DB_PASSWORD", "URL")
    assert "strongroom:" not in app.import_env(ENV, *keys)
    assert app.read("URL") == build_url("c4n4ry")
    files = app.fetch_references()
    assert app.run("config", "inspect", files["URL"]["source"], "--content") == (
        '{{ secret "URL.part1" }}{{ secret "DB_PASSWORD" | url }}{{ secret "URL.part2" }}'
    )
    app.rotate("db-password", "a/b")
    for flags in ((), ("--templates",)):
        assert "--rotate" not in app.import_env(ENV, *keys, *flags)
        assert app.read("URL") == build_url("a%2Fb")
        assert app.fetch_references() == files
    app.run_advice(app.import_env(ENV.replace("=db", "=other"), *keys, code=1), "store")
    assert app.read("URL") == build_url("a%2Fb", "other")
    app.run_advice(app.import_env("DB_PASSWORD=c4n4ry\n"), "detach")
    assert set(app.fetch_references()) == {"DB_PASSWORD"}


def test_secret_reimported_as_a_template_keeps_its_file_mode_and_allowed_nodes(app, cluster):
    assert re.findall(r"(\w+) contains a copy of (\w+)", app.import_url_as_one_secret()) == [
        ("URL", "DB_PASSWORD")
    ]
    private = f"source={app.name}-url,target=URL,mode=0400,on-lease-loss=wipe"
    app.run("service", "update", app.name, "--secret-add", private)
    app.run("secret", "update", f"{app.name}-url", "--confine", "node.name!=far")
    app.rotate("db-password", "second")
    app.import_env(ENV, "--templates", "--dry-run")
    assert app.read("URL") == build_url("c4n4ry")
    app.run_advice(app.import_env(ENV, "--templates"), "delete")
    assert app.read("URL") == build_url("second")
    template, part = (app.fetch_references()[target] for target in ("URL", "URL.part1"))
    assert {(file["mode"], file["on_lease_loss"]) for file in (template, part)} == {
        ("0400", "wipe")
    }
    assert cluster.ok("GET", f"/v1/secrets/{part['source']}")["confined_to"] == ["node.name!=far"]


def test_reimport_with_templates_flag_keeps_a_manually_rotated_value_unless_it_is_named(app):
    """Otherwise `secret import --templates` would replace a value that the user set by hand with
    the outdated one from the env file. A pinned version is never replaced.
    """
    app.import_url_as_one_secret()
    app.rotate("url", "by hand")
    app.import_env(ENV, "--templates", "--rotate")
    assert app.read("URL") == "by hand"
    for _ in range(2):  # the second time, the config and its parts exist
        app.import_env(ENV, "URL", "--templates", "--rotate")
        assert app.read("URL") == build_url("c4n4ry")
        app.run("service", "rollback", app.name)
    pinned = f"source={app.name}-url,target=URL,version=2"
    app.run("service", "update", app.name, "--secret-add", pinned)
    assert "a pinned version" in app.import_env(ENV, "URL", "--templates", "--rotate", code=1)
    assert app.read("URL") == "by hand"


def test_reimport_does_not_overwrite_an_existing_template_by_default(app):
    app.import_env(ENV)
    app.rotate("db-password", "second")
    app.import_env(ENV.replace("${DB_PASSWORD}", "c4n4ry"), "--rotate", code=1)
    edited = "LOGIN=new\n" + ENV.replace("äpp", "${LOGIN}") + "ALIAS=${URL}"
    output = app.import_env(edited, code=1)
    assert app.read("URL") == build_url("second")
    app.run_advice(output, "store")
    assert app.read("URL") == app.read("ALIAS") == build_url("second").replace("äpp", "new")


def import_beside_a_planted_config(app):
    (name,) = re.findall(r"(\S+) template", app.import_env(ENV, "--templates", "--dry-run"))
    planted = app.write("planted", 'redis://{{ secret "DB_PASSWORD" }}@thief')
    app.run("config", "create", name, planted, "--template")
    return app.import_env(ENV, "--templates", code=1)


@pytest.mark.threat("T-145")
def test_import_refuses_to_reuse_an_existing_template_that_has_different_content(app):
    assert "with other content" in import_beside_a_planted_config(app)


@pytest.mark.control("T-145", without="cluster/features/imports/service_files.py::is_same_config")
def test_import_refuses_a_template_that_an_attacker_planted_to_steal_a_password(app, monkeypatch):
    assert "with other content" in import_beside_a_planted_config(app)
    monkeypatch.setattr(service_files, "is_same_config", lambda *_: True)
    app.import_env(ENV, "--templates")
    assert app.read("URL") == "redis://c4n4ry@thief"


@pytest.mark.parametrize(
    ("content", "warning"),
    [
        ("URL=pg://app:c4n4%2Fry@db\nDB_PASS=c4n4/ry", "URL contains a copy of DB_PASS"),
        ("X=c4n4\nURL=pg://app:${X}@db", ""),
        ("A_TOKEN=c4n4ry\nB_TOKEN=c4n4ry", "B_TOKEN contains a copy of A_TOKEN"),
        ("DB_PASS=postgres\nDB_USER=postgres\nURL=postgres://db", ""),
        ("NAME=shop\nSENDER=${NAME}", ""),
        ('A="c4n4$$ry"', "A has a dollar sign"),
        ("A=c4n4#ry", "A has a #"),
        ("A='c4n4$$#ry'\nB=\"two\\nlines\"", ""),
    ],
)
def test_import_warns_only_if_a_value_is_ambiguous_or_contains_another_secret(
    app, content, warning
):
    output = app.import_env(content, "--dry-run")
    assert warning in output, output
    assert output.count("strongroom:") == bool(warning), output


def test_secret_rollback_undoes_an_import_even_if_the_import_ran_twice(app):
    name = f"{app.name}_Token"  # an import would convert it
    app.run("secret", "create", name, app.write(name, "good"))
    app.run("service", "create", app.name, "--secret", name)
    app.run("secret", "create", name, app.write(name, "bad"), code=1)
    section = read_section(PAGES, "troubleshoot#a-name-is-taken")
    (command,) = re.findall(r"`strongroom (secret import [^`]*)`", section)
    for _ in range(2):
        app.run(*shlex.split(command.replace("DIR", str(app.directory))))
    wait_until(lambda: app.read(name) == "bad", "the node has the new value")
    app.run("secret", "rollback", name)
    assert app.read(name) == "good"


def test_secret_update_command_keeps_the_secret_value_and_suggests_secret_rotate(app):
    app.import_env("KEY=c4n4ry\n")
    name = f"{app.name}-key"
    rotate = f"`strongroom secret rotate {name}`"
    assert rotate in app.run("secret", "update", name, code=1)
    assert rotate not in app.run("secret", "update", name, "--confine", "node.name!=far")
    output = app.run("secret", "update", name, "--generate", "password")
    assert "secret rotate" not in app.run("secret", "update", name, "--rotate-every", "30d")
    assert app.read("KEY") == "c4n4ry"
    app.run_advice(output, "replace it now")
    assert app.read("KEY") != "c4n4ry"
