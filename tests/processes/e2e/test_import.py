"""Test `secret import` on a real manager: change detection, request counts and `--service`."""

import json
import shutil
from collections import Counter

import pytest

from tests.harness.clusters.command_line import CommandLine
from tests.harness.clusters.running import running_cluster, wait_until

VALUES = 100


@pytest.fixture(scope="module")
def cluster():
    with running_cluster() as running:
        yield running


def enrol_operator(cluster, name, **rights):
    shell = CommandLine(cluster.base / name)
    added = cluster.ok("POST", "/v1/operators", {"name": name, **rights})
    shell.ok(
        "operator", "enrol", "--manager", cluster.managers[0].join, stdin=added["token"].encode()
    )
    return shell


@pytest.fixture(scope="module")
def admin(cluster):
    return enrol_operator(cluster, "ada", role="admin")


@pytest.fixture(scope="module")
def red(cluster):
    return enrol_operator(cluster, "dan", role="deployer", labels={"team": "red"})


def build_env_file(prefix, count, **changed):
    values = {f"{prefix}_{number}": f"value-{number}" for number in range(count)} | changed
    return "".join(f"{key}={value}\n" for key, value in values.items()).encode()


def import_and_count(shell, content, *flags):
    """Run `secret import` on `content`, and return two counters.

    The first counts secrets by outcome, such as "created". The second counts the command's HTTP
    requests by API path.
    """
    done = shell.run("secret", "import", "-", "--verbose", "--format=json", *flags, stdin=content)
    assert done.code == 0, done
    routes = Counter(line.split()[2].rstrip(":") for line in done.stderr.splitlines())
    return Counter(row["result"] for row in json.loads(done.stdout)), routes


def test_import_batches_requests_and_detects_changed_values(admin, red):
    """The test counts the requests that `secret import` sends."""
    content, label = build_env_file("A", VALUES), "--label=team=red"
    first = {"/v1/secrets": 1, "/v1/status": 1, "/v1/imports/secrets": 4}
    assert import_and_count(red, content, label) == ({"created": VALUES}, first)
    second = {"/v1/secrets": 1, "/v1/status": 1, "/v1/imports/comparisons": 2}
    assert import_and_count(red, content) == ({"unchanged": VALUES}, second)
    content = build_env_file("A", VALUES, A_7="other", A_70="value-71")
    assert import_and_count(red, content, "--rotate", "--dry-run") == (
        {"unchanged": VALUES - 2, "changed": 2},
        second,
    )
    assert import_and_count(red, content, "--rotate") == (
        {"unchanged": VALUES - 2, "rotated": 2},
        {**second, "/v1/imports/versions": 1},
    )
    assert import_and_count(red, content) == ({"unchanged": VALUES}, second)
    assert import_and_count(admin, content, "--rotate") == ({"unchanged": VALUES}, second)


def test_import_that_hit_the_secret_quota_can_resume_after_the_quota_is_raised(cluster, admin, red):
    """Also checks that the import skips a secret whose name belongs to another team."""
    cluster.create_secret("b-1", b"of another team")
    admin.ok("project", "create", "small", "--label=size=small", "--max-secrets=3")
    admin.ok("team", "create", "small", "--member=dan", "--grant=size=small:control")
    words = ("secret", "import", "-", "--label=team=red", "--label=size=small")
    done = red.run(*words, stdin=build_env_file("B", 6))
    assert done.code == 1
    assert done.stdout == "line 1: b-0 created\nline 3: b-2 created\nline 4: b-3 created\n"
    assert "line 2: b-1 exists already, for another team" in done.stderr
    assert "run the same command again for the rest" in done.stderr
    listed = cluster.ok("GET", "/v1/secrets?prefix=b-")["secrets"]
    assert [secret["name"] for secret in listed] == ["b-0", "b-1", "b-2", "b-3"]
    admin.ok("project", "update", "small", "--max-secrets=9")
    done = red.run(*words, stdin=build_env_file("B", 6))
    assert done.stdout == (
        "line 5: b-4 created\nline 6: b-5 created\n"
        "line 1: b-0 unchanged\nline 3: b-2 unchanged\nline 4: b-3 unchanged\n"
    )


def test_import_creates_and_rotates_values_of_the_maximum_size(cluster, admin):
    for letter, result in (("x", "created"), ("y", "rotated")):
        content = build_env_file("C", 0, C_1=letter * 511_999, C_2=letter * 511_999)
        assert import_and_count(admin, content, "--rotate")[0] == {result: 2}
    assert cluster.ok("GET", "/v1/secrets/c-2")["versions"][-1]["size"] == 511_999


@pytest.mark.parametrize(
    ("route", "body"),
    [
        ("secrets", {"secrets": []}),
        ("secrets", {"secrets": [{"name": "d", "value": ""}]}),
        ("versions", {"secrets": [{"name": "d", "value": "c4n4!"}]}),
        ("comparisons", {"secrets": [{"name": "d", "value": "c4n4"}] * 2}),
        ("comparisons", {"secrets": [{"name": "d", "value": "c4n4!"}]}),
    ],
)
def test_malformed_import_request_is_refused_without_echoing_its_body(cluster, route, body):
    response = cluster.call("POST", f"/v1/imports/{route}", body)
    assert response.status == 400
    assert "c4n4" not in str(response.body)


@pytest.mark.long
def test_import_after_a_backup_restore_rotates_only_the_values_that_the_backup_lacks():
    with running_cluster() as cluster:
        (manager,) = cluster.managers
        shell, local = (
            enrol_operator(cluster, "ada", role="admin"),
            f"--admin-socket={manager.admin_socket}",
        )
        import_and_count(shell, build_env_file("E", 3))
        shell.ok("backup", "create", "early", local)
        content = build_env_file("E", 4, E_0="later")
        import_and_count(shell, content, "--rotate")
        manager.kill()
        shutil.rmtree(manager.base / "data")
        manager.start()
        (shell.home / "key").write_text(cluster.unlock_key)
        (shell.home / "key").chmod(0o600)
        shell.ok(
            "backup", "restore", "early", "--engine", cluster.engine, "--unlock-key-file=key", local
        )
        shell.refused(3, "secret", "import", "-", "--dry-run", stdin=content)
        token = shell.json("operator", "add", "ada", "--role=admin", local)["token"]
        shell = CommandLine(cluster.base / "again")
        shell.ok("operator", "enrol", "--manager", manager.join, stdin=token.encode())
        assert import_and_count(shell, content, "--rotate")[0] == {
            "rotated": 1,
            "unchanged": 2,
            "created": 1,
        }
        assert import_and_count(shell, content)[0] == {"unchanged": 4}


@pytest.mark.long
@pytest.mark.needs_root
def test_imported_and_rotated_values_reach_the_nodes_files():
    with running_cluster(agents=1) as cluster:
        shell, (agent,) = enrol_operator(cluster, "ada", role="admin"), cluster.agents
        import_and_count(shell, build_env_file("F", 3))
        names = ("f-0", "f-1", "f-2")
        cluster.create_service("web", 23_001, *names)
        assert [agent.read("web", name) for name in names] == [b"value-0", b"value-1", b"value-2"]
        import_and_count(shell, build_env_file("F", 3, F_0="first", F_2="last"), "--rotate")
        expected = [b"first", b"value-1", b"last"]
        wait_until(lambda: [agent.read("web", name) for name in names] == expected, "new files")
        for rollout in cluster.ok("GET", "/v1/rollouts")["rollouts"]:
            cluster.wait_rollout(rollout["id"])


# With --service.


def run_import(shell, service, content, *flags):
    words = ("secret", "import", "-", "--service", service, "--detach", *flags)
    return shell.run(*words, stdin=content.encode())


def fetch_spec(cluster, service):
    return cluster.ok("GET", f"/v1/services/{service}")["spec"]


def fetch_sources_by_target(cluster, service):
    return {
        reference["target"]: reference["source"]
        for reference in fetch_spec(cluster, service)["references"]
    }


def list_secrets_and_services(cluster):
    return [cluster.ok("GET", f"/v1/{kind}")[kind] for kind in ("secrets", "services")]


def test_reimport_adds_new_secrets_to_a_service_and_keeps_its_other_settings(cluster, admin):
    before = list_secrets_and_services(cluster)
    assert "service shop new" in run_import(admin, "shop", "DB_URL=1\n", "--dry-run").stdout
    assert list_secrets_and_services(cluster) == before
    assert run_import(admin, "shop", "DB_URL=1\nEMPTY=\n").code == 0
    private = "--secret-add=source=shop-db-url,target=DB_URL,mode=0400"
    admin.ok("service", "update", "shop", private, "--replicas=2", "--detach")
    done = run_import(admin, "shop", "DB_URL=1\nhttp_proxy=2\n", "--format=json")
    assert [row["result"] for row in json.loads(done.stdout)] == ["created", "unchanged"]
    assert fetch_sources_by_target(cluster, "shop") == {
        "DB_URL": "shop-db-url",
        "http_proxy": "shop-http-proxy",
    }
    spec = fetch_spec(cluster, "shop")
    assert spec["replicas"] == 2
    assert spec["references"][0]["mode"] == "0400"
    before = list_secrets_and_services(cluster)
    assert run_import(admin, "shop", "DB_URL=1\n").code == 0
    assert list_secrets_and_services(cluster) == before


def test_reimport_suggests_detaching_secrets_that_the_env_file_no_longer_sets(cluster, admin):
    assert run_import(admin, "aw", "A=1\nPORT=8080\nURL=x\n").code == 0
    cluster.create_secret("aw-key", b"added by hand")
    admin.ok("service", "update", "aw", "--secret-add=aw-key", "--detach")
    assert admin.run("secret", "import", "-", "A", "--service=aw", stdin=b"A=1\n").stderr == ""
    warning = run_import(admin, "aw", "A=1\nPORT=\n", "--rotate").stderr
    assert "keeps the old values" in warning
    admin.ok(*warning.split("`")[1].split()[1:], "--detach")
    assert set(fetch_sources_by_target(cluster, "aw")) == {"A", "aw-key"}


def test_reimport_does_not_suggest_detaching_a_manually_attached_secret(cluster, admin):
    """When a variable has been deleted from an env file, importing the file again suggests a
    command that detaches the variable's secret from the service. That command must not detach a
    manually added secret that happens to have the variable's name.
    """
    assert run_import(admin, "ax", "A=1\ntoken=2\n").code == 0
    cluster.create_secret("token", b"added by hand")
    admin.ok("service", "update", "ax", "--secret-add=source=token,target=own", "--detach")
    warning = run_import(admin, "ax", "A=1\n").stderr
    admin.ok(*warning.split("`")[1].split()[1:], "--detach")
    assert fetch_sources_by_target(cluster, "ax") == {"A": "ax-a", "own": "token"}


def test_imported_kubernetes_secret_is_delivered_in_files_named_after_its_keys(cluster, admin):
    manifest = "kind: Secret\nmetadata: {name: web}\nstringData: {API_KEY: x}\n"
    assert run_import(admin, "pod", manifest, "--prefix=").code == 0
    assert fetch_sources_by_target(cluster, "pod") == {"API_KEY": "web-api-key"}


def test_import_exits_with_code_4_if_delivery_of_the_secrets_times_out(admin):
    done = admin.run("secret", "import", "-", "--service=far", "--timeout=0.1s", stdin=b"A=1")
    assert done.code == 4, done


@pytest.fixture(scope="module")
def existing_services(admin, red):
    assert run_import(admin, "blog", "API_KEY=1\n").code == 0
    assert run_import(red, "reds", "A=1\n", "--label=team=red").code == 0


@pytest.mark.usefixtures("existing_services")
@pytest.mark.parametrize(
    ("service", "content", "flags", "message"),
    [
        ("other", "API_KEY=2\nB=1\n", ("--prefix=blog-",), "blog-api-key has another value"),
        ("blog-api", "KEY=2\n", ("--rotate",), "exists already, for service blog"),
        ("other", "BLOG_API_KEY=2\n", ("--prefix=", "--rotate"), "--prefix is empty"),
        ("blog", "API_KEY=2\n", ("--prefix=x-",), "update blog --secret-rm API_KEY"),
        ("blog", "B.=2\n", (), "no file can have its name"),
        ("blog", "".join(f"V{n}=1\n" for n in range(64)), (), "at most 64 files"),
        ("reds", "B=1\n", (), "if it is yours, add --label team=red"),
        ("reds", "B=1\n", ("--label=team=blue",), "may be another team's"),
        ("a/b", "B=1\n", (), "name is not valid"),
    ],
    ids=["value", "secret", "empty prefix", "file", "target", "count", "team", "label", "name"],
)
def test_refused_import_stores_nothing(cluster, admin, service, content, flags, message):
    before = list_secrets_and_services(cluster)
    done = run_import(admin, service, content, *flags)
    assert done.code != 0
    assert message in done.stderr
    assert list_secrets_and_services(cluster) == before


@pytest.mark.usefixtures("existing_services")
def test_deployer_cannot_import_into_another_teams_service(cluster, red):
    before = list_secrets_and_services(cluster)
    assert run_import(red, "blog", "B=1\n", "--label=team=red").code != 0
    assert list_secrets_and_services(cluster) == before


def test_space_between_two_variables_is_no_blank_entry(cluster, admin):
    assert run_import(admin, "pair", 'A=1\nB=2\nBOTH="${A} ${B}"\n').code == 0
    assert set(fetch_sources_by_target(cluster, "pair")) == {"A", "B", "BOTH", "BOTH.part1"}


def test_deployer_can_import_the_same_env_file_with_a_template_twice(cluster, red):
    for _ in range(2):
        done = run_import(red, "linked", "PW=1\nURL=x${PW}\n", "--label=team=red")
        assert done.code == 0
        assert done.stderr == ""
    assert set(fetch_sources_by_target(cluster, "linked")) == {"PW", "URL", "URL.part1"}
