"""Test `compose adopt --apply` with real docker compose, a manager and an agent, but no dockerd."""

import json
import os
import re
import shlex
import subprocess
from pathlib import Path

import pytest

from strongroom.cluster.cli.main import main
from strongroom.cluster.features.adopt import command, merging, project, storing
from strongroom.cluster.features.adopt.engine import Image
from tests.harness.clients.config_readers import build_path_with_compose
from tests.harness.clusters.command_line import open_admin_shell
from tests.harness.clusters.running import SCRIPTS, running_cluster, wait_until
from tests.harness.repetition.elsewhere import run_twice

PASSWORD = "c4n4ry/of:db"
COMPOSE = """\
services:
  db:
    image: postgres
    environment: {POSTGRES_PASSWORD: "${DB_PASSWORD:?}"}
  feeds:
    image: miniflux/miniflux
    environment: ["DATABASE_URL=postgres://app:c4n4ry%2Furl@db/app"]
"""


@pytest.fixture(scope="module")
def cluster():
    with running_cluster(agents=1) as running:
        yield running


@pytest.fixture
def admin(cluster):
    return open_admin_shell(cluster)


@pytest.fixture
def agent(cluster):
    return cluster.agents[0]


@pytest.fixture
def run(admin, tmp_path_factory, monkeypatch, capfd):
    """Return a function that runs a command, checks that no secret is printed, and returns the exit
    code and the output."""
    monkeypatch.setenv("PATH", build_path_with_compose(tmp_path_factory.mktemp("bin")))
    monkeypatch.setenv("XDG_CONFIG_HOME", str(admin.home))
    monkeypatch.delenv("STRONGROOM_CONTEXT", raising=False)

    def run_command(*words):
        code = main([*map(str, words)])
        out, err = capfd.readouterr()
        assert "c4n4ry" not in out + err
        return code, err if code else out

    return run_command


def write_project(directory: Path, password=PASSWORD) -> Path:
    directory.mkdir(parents=True)
    (directory / "compose.yaml").write_text(COMPOSE)
    (directory / ".env").write_text(f"DB_PASSWORD={password}\n")
    return directory


def read_files(directory):
    return {path.name: path.read_text() for path in directory.iterdir()}


def test_compose_adopt_delivers_passwords_as_secrets_and_is_idempotent(admin, agent, run, tmp_path):
    shop = write_project(tmp_path / "shop")
    (shop / "notes.txt").write_text(f"first\nthe password is {PASSWORD}\n")
    (shop / "compose.override.yaml").write_text("services: {db: {hostname: mine}}\n")
    before = read_files(shop)

    def adopt(*words):
        code, output = run("compose", "adopt", shop, "--json", *words)
        assert code == 0, output
        return json.loads(output)

    def list_objects():
        kinds = ("secret", "config", "service")
        found = (
            row for kind in kinds for row in json.loads(run(kind, "ls", "--format", "json")[1])
        )
        return [(row["id"], len(row.get("versions", ())), row.get("spec_number")) for row in found]

    plan = adopt()
    places = [
        (place["kind"], place["where"], place["lines"])
        for place in plan["on_disk"]
        if place["lines"]
    ]
    assert places == [
        ("compose file", "compose.yaml", [7]),
        ("env file", ".env", [1]),
        ("other file", "notes.txt", [2]),
    ]
    assert read_files(shop) == before
    assert run("secret", "ls", "-q", "--filter", "name=shop") == (0, "")

    applied = adopt("--apply", "--exclude", "feeds")
    assert agent.read("shop-db", "shop-db-password") == PASSWORD.encode()
    listed = "compose.yaml:compose.override.yaml:compose.strongroom.yaml"
    assert f"COMPOSE_FILE={listed}" in applied["next_steps"][0]
    assert adopt("--apply")["result"] == "unchanged"
    assert "without the override" in run("compose", "adopt", shop, "--remove-originals")[1]

    results = []
    run_twice(
        f"compose adopt {shop} --json --apply --include feeds",
        lambda line: results.append(json.loads(run(*line.split())[1])["result"]),
        lambda: (list_objects(), read_files(shop)),
    )
    assert results == ["applied", "unchanged"]
    url = agent.read("shop-feeds", "DATABASE_URL.value")
    assert url == b"postgres://app:c4n4ry%2Furl@db/app"
    after = read_files(shop)
    assert "c4n4ry" not in after.pop("compose.strongroom.yaml")
    assert after == before

    admin.ok("secret", "rotate", "shop-database-url-password", "-", stdin=b"new@1")
    assert agent.read("shop-feeds", "DATABASE_URL.value") == b"postgres://app:new%401@db/app"
    objects, files = list_objects(), read_files(shop)
    assert adopt("--apply")["result"] == "unchanged"
    assert list_objects() == objects
    assert read_files(shop) == files

    # An interrupted run has stored the secrets, and not yet written the override.
    (shop / "compose.strongroom.yaml").unlink()
    assert "not known to have the value" in run("compose", "adopt", shop, "--apply")[1]
    assert adopt("--apply", "--exclude", "feeds")["result"] == "applied"
    assert list_objects() == objects


@pytest.mark.threat("T-125")
@pytest.mark.control("T-125", without="cluster/features/adopt/storing.py::is_owned")
def test_compose_adopt_refuses_to_reuse_secrets_or_services_that_it_did_not_create(
    admin, agent, run, tmp_path, monkeypatch
):
    """Otherwise `compose adopt` could give a password to a stranger's service of the same name."""
    blog = write_project(tmp_path / "blog")
    admin.ok("secret", "create", "bait", "-", stdin=b"of somebody else")
    admin.ok("service", "create", "blog-db", "--secret", "bait", "-l", "adopted=blog")
    code, output = run("compose", "adopt", blog, "--apply")
    assert code == 1
    assert "service blog-db exists" in output
    names = ("--prefix", "other", "--secret-name", "DB_PASSWORD=bait")
    code, output = run("compose", "adopt", blog, "--apply", *names)
    assert code == 1
    assert "secret bait exists" in output
    assert sorted(read_files(blog)) == [".env", "compose.yaml"]
    assert agent.read("blog-db", "blog-db-password") is None

    monkeypatch.setattr(storing, "is_owned", lambda *_: True)
    assert run("compose", "adopt", blog, "--apply")[0] == 0
    assert agent.read("blog-db", "blog-db-password") == PASSWORD.encode()


def test_compose_adopt_refuses_to_reuse_an_existing_service_with_conflicting_settings(
    admin, run, tmp_path
):
    wiki = write_project(tmp_path / "wiki")
    apply = ("compose", "adopt", wiki, "--apply", "--exclude", "feeds", "--label")
    assert run(*apply, "team=blue")[0] == 0
    (wiki / "compose.override.yaml").unlink()
    assert "not team=red" in run(*apply, "team=red")[1]
    changes = ("--secret-rm", "wiki-db-password", "--health-cmd", '["/bin/true"]', "--detach")
    admin.ok("service", "update", "wiki-db", *changes)
    assert "has a health command" in run(*apply, "team=blue")[1]
    references = admin.json("service", "inspect", "wiki-db")["spec"]["references"]
    assert [reference["target"] for reference in references] == ["with-secrets"]


def test_compose_adopt_refuses_a_project_with_the_same_name_as_an_already_adopted_project(
    agent, run, tmp_path
):
    first = write_project(tmp_path / "a" / "docker")
    second = write_project(tmp_path / "b" / "docker", "c4n4ry-other")
    assert run("compose", "adopt", first, "--apply")[0] == 0
    assert "--prefix" in run("compose", "adopt", second, "--apply")[1]
    assert agent.read("docker-db", "docker-db-password") == PASSWORD.encode()
    assert "is for project docker" in run("compose", "adopt", first, "-p", "copy", "--apply")[1]


@pytest.mark.threat("T-126")
@pytest.mark.control("T-126", without="cluster/features/adopt/project.py::run_program")
def test_adopt_errors_contain_no_secret_value(run, tmp_path, monkeypatch, capfd):
    """`compose adopt` runs docker compose, whose error message for a malformed `.env` file quotes
    the password in it. So `adopt` must not pass that message on to the user.
    """
    broken = write_project(tmp_path / "broken")
    assert "number 1 names nothing" in run("compose", "adopt", broken, "--include", PASSWORD)[1]
    (broken / ".env").write_text(f'DB_PASSWORD="{PASSWORD}\n')
    assert "config --quiet" in run("compose", "adopt", broken)[1]

    def run_openly(words, directory=None, stdin=b""):
        done = subprocess.run(
            words, input=stdin, stdout=subprocess.PIPE, cwd=directory, check=False
        )
        return None if done.returncode else done.stdout

    monkeypatch.setattr(project, "run_program", run_openly)
    monkeypatch.setattr(project, "find_compose", lambda: ("docker-compose",))
    assert main(["compose", "adopt", str(broken)]) == 1
    assert PASSWORD in capfd.readouterr().err


def test_rotation_warns_if_the_database_container_would_ignore_the_new_password(
    admin, run, tmp_path
):
    assert run("compose", "adopt", write_project(tmp_path / "once"), "--apply")[0] == 0
    rotate = ("secret", "rotate", "once-db-password", "--detach")
    assert "only once" in admin.run(*rotate[:-1], "-", stdin=b"by hand").stderr
    assert "only once" in admin.run(*rotate, "--generate", "password").stderr


def test_rotation_warns_if_the_secret_looks_like_a_data_encryption_key(admin, run, tmp_path):
    flow = write_project(tmp_path / "flow")
    (flow / "compose.yaml").write_text(COMPOSE.replace("DB_PASSWORD", "FERNET_KEY"))
    (flow / ".env").write_text("FERNET_KEY=c4n4ry-key\n")
    assert "flow-fernet-key: stored data may depend" in run("compose", "adopt", flow, "--apply")[1]
    rotated = admin.run("secret", "rotate", "flow-fernet-key", "-", stdin=b"by hand")
    assert rotated.code == 0
    assert "stored data may depend" in rotated.stderr


def test_adopt_keeps_ten_values_of_a_key_and_does_not_treat_a_weak_key_as_a_password(
    admin, run, tmp_path
):
    weak = write_project(tmp_path / "weak")
    (weak / "compose.yaml").write_text(COMPOSE.replace("DB_PASSWORD", "FERNET_KEY"))
    (weak / ".env").write_text("FERNET_KEY=changeme\n")
    notes = json.loads(run("compose", "adopt", weak, "--apply", "--json")[1])["notes"]
    (note,) = (note for note in notes if "easy to guess" in note)
    assert "data must be encrypted again first" in note
    secrets = admin.json("secret", "ls", "--filter", "name=weak-")
    keeps = {(secret["labels"].get("read-once"), secret["keep"]) for secret in secrets}
    assert keeps == {("key", 10), ("password", 10)}


def test_rerun_of_compose_adopt_updates_a_database_url_but_keeps_the_stored_password(
    agent, run, tmp_path
):
    mail = write_project(tmp_path / "mail")
    apply = ("compose", "adopt", mail, "--apply", "--json")
    assert run(*apply)[0] == 0
    (mail / "compose.yaml").write_text(COMPOSE.replace("@db/app", "@db/${DB_NAME}"))
    (mail / ".env").write_text("DB_PASSWORD=c4n4ry-edited\nDB_NAME=other\n")
    report = json.loads(run(*apply)[1])
    assert agent.read("mail-feeds", "DATABASE_URL.value").endswith(b":c4n4ry%2Furl@db/other")
    assert "restart feeds`" in report["next_steps"][0]
    again = json.loads(run(*apply)[1])
    (note,) = again["notes"]
    assert again["result"] == "unchanged"
    assert note.split()[:4] == ["mail-db-password", "is", "not", "known"]


@pytest.mark.threat("T-194")
@pytest.mark.control("T-194", without="cluster/features/adopt/merging.py::require_same_values")
def test_compose_adopt_merges_two_secrets_only_if_their_values_are_known_to_match(
    admin, agent, run, tmp_path, monkeypatch
):
    """Two secrets that were equal when imported may differ now, because one was rotated. Merging
    them could then give an ordinary database client the superuser's new password.
    """
    news = write_project(tmp_path / "news", "c4n4ry/url")
    apply = ("compose", "adopt", news, "--apply")
    assert "have the same value" in run(*apply)[1]
    admin.ok("secret", "rotate", "news-db-password", "-", stdin=b"superuser")
    merge = (*apply, "--secret-name", "feeds.DATABASE_URL=news-db-password")
    assert "cannot be compared" in run(*merge)[1]
    assert b":c4n4ry%2Furl@" in agent.read("news-feeds", "DATABASE_URL.value")

    monkeypatch.setattr(merging, "require_same_values", lambda *_: None)
    assert run(*merge)[0] == 0
    assert b":superuser@" in agent.read("news-feeds", "DATABASE_URL.value")


def test_rerun_of_compose_adopt_updates_the_database_url_in_the_container_startup_script(
    admin, agent, run, tmp_path
):
    # There is no engine: every image has a shell, and no container exists.
    docker = Path(os.get_exec_path()[0], "docker")
    docker.write_text('#!/bin/sh\n[ $1 != image ] || echo "[{}]"\n[ $1 != compose ]\n')
    docker.chmod(0o755)
    site = write_project(tmp_path / "site")
    (site / "compose.yaml").write_text(COMPOSE.replace("miniflux/miniflux", "site"))
    apply = ("compose", "adopt", site, "--apply", "--json")
    assert run(*apply)[0] == 0

    def change(old, new):
        for path in site.glob("*.yaml"):
            path.write_text(path.read_text().replace(old, new, 1))
        assert run(*apply)[0] == 0
        return json.loads(run(*apply)[1])["notes"]

    notes = change("@db/app", "@db/new?a=b")
    assert b"@db/new?a=b" in agent.read("site-feeds", "with-secrets")
    assert notes == []
    admin.ok("service", "update", "site-feeds", "--health-cmd", '["/bin/true"]', "--detach")
    (note,) = change("@db/new", "@db/third")
    assert "with-secrets is missing or stale" in note
    admin.ok("service", "update", "site-feeds", "--health-rm", "--detach")
    assert run(*apply)[0] == 0
    assert b"@db/third" in agent.read("site-feeds", "with-secrets")


@pytest.mark.parametrize("state", ["new", "edited"])
def test_compose_adopt_can_connect_a_container_to_the_network_used_by_rotation_hooks(
    run, tmp_path, monkeypatch, state
):
    monkeypatch.setattr(command, "inspect_image", lambda _: Image(("app",), (), (), has_shell=True))
    shop = tmp_path / f"network-{state}"
    shop.mkdir()
    compose_file, override = shop / "compose.yaml", shop / "compose.override.yaml"
    compose_file.write_text("networks: {back: {}}\nservices:\n")

    def add_service(name, settings=""):
        with compose_file.open("a") as file:
            file.write(
                f"  {name}: {{image: a, environment: {{TOKEN: c4n4ry-{name}}}, {settings}}}\n"
            )

    def apply(*services):
        flags = (f"--hook-network={name}" for name in services)
        return run("compose", "adopt", shop, "--apply", "--json", *flags)

    def find_networks():
        config = subprocess.check_output(["docker-compose", "config", "--format=json"], cwd=shop)
        resolved = json.loads(config)
        assert resolved["networks"]["strongroom-databases"]["external"] is True
        return {name: service.get("networks") for name, service in resolved["services"].items()}

    add_service("db")
    add_service("own", "networks: {back: {aliases: [sql]}}")
    add_service("host", "network_mode: host")
    if state == "edited":
        assert apply()[0] == 0
        override.write_text(override.read_text().replace('"db":\n', '"db":\n    hostname: my\n'))
    assert "network_mode" in apply("host")[1]
    assert "moved credentials: db, host, own" in apply("bd")[1]
    assert apply("db")[0] == apply("own")[0] == 0
    assert json.loads(apply("db")[1])["result"] == "unchanged"
    expected = {
        "db": {"default": None, "strongroom-databases": None},
        "own": {"back": {"aliases": ["sql"]}, "strongroom-databases": None},
        "host": None,
    }
    assert find_networks() == expected
    if state == "edited":
        assert "hostname: my" in override.read_text()
    else:
        add_service("job")
        assert apply()[0] == 0
        assert find_networks() == expected | {"job": {"default": None}}


def find_restarting(shop):
    config = subprocess.check_output(["docker-compose", "config", "--format=json"], cwd=shop)
    resolved = json.loads(config)
    mounted = (service["volumes"][0]["source"] for service in resolved["services"].values())
    options = {name: resolved["volumes"][name]["driver_opts"] for name in mounted}
    return {name for name in options if options[name].get("on-change-restart") == "true"}


@pytest.mark.parametrize("state", ["new", "adopted", "edited"])
def test_compose_adopt_can_configure_containers_to_restart_when_a_secret_changes(
    run, tmp_path, monkeypatch, state
):
    monkeypatch.setattr(command, "inspect_image", lambda _: Image(("app",), (), (), has_shell=True))
    shop = write_project(tmp_path / f"restart-{state}")
    override = shop / "compose.override.yaml"

    def add_wrapper(name):
        with (shop / "compose.yaml").open("a") as file:
            file.write(f"  {name}: {{image: app, environment: {{TOKEN: c4n4ry-{name}}}}}\n")

    def apply(*flags):
        code, output = run("compose", "adopt", shop, "--apply", "--json", *flags)
        assert code == 0, output
        return json.loads(output)

    add_wrapper("web")
    if state != "new":
        apply()
        assert find_restarting(shop) == set()
    if state == "edited":
        override.write_text(override.read_text().replace('"web":\n', '"web":\n    hostname: my\n'))
    assert "--engine-socket" in " ".join(apply("--restart-on-change")["notes"])
    assert find_restarting(shop) == {"web-strongroom-restart"}
    assert apply("--restart-on-change")["result"] == apply()["result"] == "unchanged"
    if state == "edited":
        assert "hostname: my" in override.read_text()
    else:
        add_wrapper("job")
        apply()
        assert find_restarting(shop) == {"web-strongroom-restart", "job-strongroom-restart"}
    apply("--no-restart-on-change")
    assert find_restarting(shop) == set()
    assert apply()["result"] == "unchanged"


@pytest.mark.needs_root
def test_new_wrappers_restart_by_default_if_the_agent_can_restart_containers(
    cluster, run, tmp_path, monkeypatch
):
    def add_node(name, *flags):
        plugin = ("--docker-plugin", str(cluster.base / f"{name}.sock"))
        cluster.add_agent(name=name, flags=(*plugin, *flags))
        wait_until(lambda: "restarts_containers" in cluster.node(name), "its report")

    def adopt_wrapper(shop, name, *flags, settings=""):
        with (shop / "compose.yaml").open("a") as file:
            file.write(f"  {name}: {{image: app, environment: {{TOKEN: c4n4ry-a}}, {settings}}}\n")
        code, output = run("compose", "adopt", shop, "--apply", *flags)
        assert code == 0, output
        return {volume.partition("-")[0] for volume in find_restarting(shop)}

    monkeypatch.setattr(command, "inspect_image", lambda _: Image(("app",), (), (), has_shell=True))
    shops = [write_project(tmp_path / name) for name in ("unable", "able", "declined", "earlier")]
    unable, able, declined, earlier = shops
    try:
        add_node("plain")
        add_node("docker", "--engine-socket", str(cluster.base / "engine.sock"))
        assert adopt_wrapper(unable, "web", "--node=plain") == set()

        with (able / "compose.yaml").open("a") as file:
            file.write("  migrate: {image: app, environment: {TOKEN: c4n4ry-b}}\n")
        waits = "depends_on: {migrate: {condition: service_completed_successfully}}"
        assert adopt_wrapper(able, "web", "--node=docker", settings=waits) == {"web"}
        assert adopt_wrapper(able, "worker") == {"web", "worker"}

        assert adopt_wrapper(declined, "web", "--node=docker", "--no-restart-on-change") == set()
        assert adopt_wrapper(declined, "worker") == set()

        with monkeypatch.context() as before_the_upgrade:
            before_the_upgrade.setattr(storing, "can_restart_containers", lambda *_: False)
            assert adopt_wrapper(earlier, "web", "--node=docker") == set()
        assert adopt_wrapper(earlier, "worker") == {"worker"}
    finally:
        for name in ("plain", "docker"):
            run("node", "rm", name)


def test_commands_suggested_by_adopt_work_from_another_directory(admin, agent, tmp_path, run):
    """`compose adopt` prints commands for the user to run next. They must work even if the compose
    project's path contains a space, and the project already has a `compose.override.yaml`.
    """
    wiki = write_project(tmp_path / "my files/wiki", "c4n4ry/url")
    (wiki / "compose.override.yaml").write_text("services: {db: {hostname: mine}}\n")

    def enter(line):
        path = f"{SCRIPTS}:{os.environ['PATH']}"
        done = subprocess.run(
            ["/bin/sh", "-c", line],
            env=os.environ | {"PATH": path},
            capture_output=True,
            text=True,
            check=False,
        )
        assert done.returncode == 0, done.stderr
        return done.stdout, re.findall(r"(?m)^  (.*)$", done.stderr)

    plan, (apply,) = enter(f"strongroom compose adopt '{wiki}' --prefix 'the wiki' -l a=b")
    assert "the-wiki-db-password have the same value" in plan.splitlines()[-2]
    _, (list_files, up, remove) = enter(apply)
    assert agent.read("the-wiki-db", "the-wiki-db-password") == b"c4n4ry/url"
    assert "the-wiki-db" in run("service", "ls", "-q", "--filter", "label=a=b")[1]
    enter(list_files)
    assert "driver: strongroom" in enter(f"cd '{wiki}'; docker-compose config")[0]
    assert "driver: strongroom" in enter(up.replace("up -d", "config"))[0]
    assert shlex.split(remove)[3:5] == [str(wiki), "--remove-originals"]
