"""Run documented commands against a real manager and agent; check their output and exit codes."""

import json
import re
import shutil
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.harness.clients.signing import require_ssh_keygen
from tests.harness.clusters.command_line import RUN_TIMEOUT_S, CommandLine
from tests.harness.clusters.running import (
    SCRIPTS,
    AgentProcess,
    RunningCluster,
    empty_cluster,
    wait_until,
)
from tests.harness.documentation.how_to_pages import read_page_commands
from tests.harness.documentation.pages import read_section
from tests.harness.training.lab_place import REPOSITORY

pytestmark = pytest.mark.needs_root


@dataclass(frozen=True, slots=True)
class CommandLineSite:
    """A cluster that was set up through the CLI alone, with its admin's shell and its agent."""

    cluster: RunningCluster
    admin: CommandLine
    agent: AgentProcess
    key_file: Path

    @property
    def admin_socket(self) -> str:
        """The manager's admin socket."""
        return str(self.cluster.managers[0].admin_socket)

    @property
    def join_address(self) -> str:
        """The address at which the manager accepts join requests."""
        return self.cluster.managers[0].join

    def open_shell(self, name: str) -> CommandLine:
        """Return a shell with a separate home directory, for another operator."""
        return CommandLine(self.cluster.base / name)


@pytest.fixture(scope="module")
def site() -> Iterator[CommandLineSite]:
    """Set up a cluster with `strongroom init`, `token create` and `strongroom-agent join`."""
    with empty_cluster() as cluster:
        manager = cluster.add_manager()
        admin = CommandLine(cluster.base / "admin")
        key_file = admin.home / "unlock.key"
        socket = str(manager.admin_socket)
        output = admin.ok(
            "init", "--engine", cluster.engine, "--trust-domain", "typed.test",
            "--unlock-key-file", str(key_file), "--admin-socket", socket,
        )  # fmt: skip
        assert "context default is ready" in output
        assert key_file.stat().st_mode & 0o777 == 0o600
        cluster.unlock_key = key_file.read_text().strip()
        agent = AgentProcess("n1", cluster.base / "n1", cluster.env)
        cluster.agents.append(agent)
        token = admin.ok("token", "create", "--role", "worker")
        joined = admin.run(
            "join", "--name", "n1", "--data-dir", str(agent.data_dir), "--manager", manager.join,
            stdin=token.encode(), program="strongroom-agent",
        )  # fmt: skip
        assert joined.code == 0, joined
        agent.start()
        wait_until(lambda: admin.json("node", "ls")[0]["state"] == "ready", "n1 is ready")
        yield CommandLineSite(cluster, admin, agent, key_file)


def list_documented_commands(place: str) -> Iterator[tuple[str, str]]:
    """Yield each command in a section of docs/how-to, with its documented output."""
    text = read_section(REPOSITORY / "docs" / "how-to", place)
    for block in re.findall(r"```console\n(.*?)```", text, re.DOTALL):
        for part in re.split(r"^\$ ", block, flags=re.MULTILINE)[1:]:
            command, _, quoted = part.partition("\n")
            yield command, quoted


def normalise_output(text: str) -> str:
    """Replace the durations and request ids in a command's output with placeholders."""
    text = re.sub(r"[0-9.]+ m?s$", "TIME", text, flags=re.MULTILINE)
    # A terminal gets these lines in the result, a pipe on standard error.
    text = re.sub(r"(?m)^strongroom: (?=attached|detached|removed|to undo)", "", text)
    text = re.sub(r"\bspec (\d+)", r"settings v\1", text)  # a pipe's words, as on a terminal
    return re.sub(r"request [a-z2-7]{26}", "request REQUEST-ID", text)


def assert_documented_output(admin: CommandLine, command: str, quoted: str) -> None:
    """Run a command of the manual, and assert that it prints the documented output."""
    done = subprocess.run(
        ["sh", "-c", f"{command} 2>&1"],
        stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False,
        env={**admin.env, "PATH": f"{SCRIPTS}:{admin.env['PATH']}"},
        cwd=admin.home, timeout=RUN_TIMEOUT_S,
    )  # fmt: skip
    assert normalise_output(done.stdout) == normalise_output(quoted), command


def test_import_examples_print_the_documented_output(site: CommandLineSite) -> None:
    admin = site.admin
    for command, quoted in list_documented_commands("imports#import"):
        assert_documented_output(admin, command, quoted)
    admin.ok("service", "create", "imported", "--secret", "db-password", "--secret", "api-key")
    assert site.agent.read("imported", "db-password") == b"second"
    assert site.agent.read("imported", "api-key") == b"4711"
    assert "--rotate" in admin.refused(1, "secret", "import", "-", stdin=b"API_KEY=other")
    admin.ok("service", "rm", "imported")
    for name in ("db-password", "api-key"):
        wait_until(lambda name=name: admin.run("secret", "rm", name).code == 0, "removed")


def test_documented_commands_for_exporting_secrets_return_the_stored_values(site: CommandLineSite):
    """The test follows the manual to read a generated password, export it, and import it under a
    new name. The imported copy must equal the original.
    """
    admin, printed = site.admin, {}
    memory = f"/dev/shm/{site.cluster.base.name}"
    for command in read_page_commands("secrets#read-a-value") + read_page_commands(
        "imports#get-your-values-out"
    ):
        line = command.replace("/dev/shm/exported", memory)
        line = line.replace(" exec ", f" exec --run-dir {site.agent.run_dir} ")
        script = f"PATH={SCRIPTS}:$PATH; {{ {line}; }} < unlock.key"
        done = admin.run_program("bash", "-o", "pipefail", "-c", script)
        assert done.code == 0, (command, done)
        printed["public" if "--public-key" in command else command.split()[0]] = done.stdout
    assert "admin-password" in printed["ls"].split()
    admin.ok(
        "service",
        "create",
        "copied",
        "--secret",
        "copy-admin-password",
        "--secret",
        "source=deploy-key,mode=0400",
    )
    password = site.agent.read("copied", "copy-admin-password")
    assert password == printed["strongroom-agent"].encode() != b""
    derive = (require_ssh_keygen(), "-y", "-f", str(site.agent.mount("copied") / "deploy-key"))
    assert admin.run_program(*derive).stdout == printed["public"]
    admin.ok("secret", "rotate", "deploy-key", "--generate", "ssh-ed25519")
    rotated = admin.ok("secret", "inspect", "deploy-key", "--public-key")
    assert admin.run_program(*derive).stdout == rotated != printed["public"]
    assert "no public key" in admin.refused(
        1, "secret", "inspect", "admin-password", "--public-key"
    )
    admin.ok("service", "rm", "copied", "reader")
    wait_until(lambda: admin.run("secret", "rm", "copy-admin-password").code == 0, "removed")
    copies = [name for name in admin.ok("secret", "ls", "-q").split() if name.startswith("copy-")]
    admin.ok("secret", "rm", *copies, "admin-password", "deploy-key")


def test_compose_up_and_down_do_not_affect_services_of_other_compose_projects(
    site: CommandLineSite,
):
    admin = site.admin

    def call(verb: str, *options: str, project: str = "shop") -> tuple[int, list[tuple[str, str]]]:
        words = [f"--project-name={project}", verb, "--service=shop", "--node=n1", *options]
        done = admin.run("compose", *words, "secrets")
        events = [json.loads(line) for line in done.stdout.splitlines()]
        return done.code, [(event["type"], event["message"]) for event in events]

    code, events = call("up", "--secret=shop-key", "--secret=source=shop-db,target=db.txt")
    assert code == 1
    ((kind, message),) = events
    assert kind == "error"
    assert "create shop-key FILE`, `strongroom secret create shop-db FILE`" in message
    for name in ("shop-key", "shop-db"):
        admin.ok("secret", "create", name, "-", stdin=name.encode())
    options = ["--secret=shop-key", "--secret=source=shop-db,target=db.txt"]
    there = ("info", "the files of shop are on n1")
    assert "there is no node vm" in call("up", *options, "--node=vm")[1][0][1]
    left = ("--constraint", "node.name==vm", "--label", "compose=shop@vm")
    admin.ok("service", "create", "shop", "--detach", *left)
    assert "created by this project on vm" in call("up", *options)[1][0][1]
    assert "`strongroom service rm shop` removes it" in call("down")[1][0][1]
    admin.ok("service", "rm", "shop")
    assert call("up", *options) == (0, [("info", "service shop created"), there])
    assert site.agent.read("shop", "db.txt") == b"shop-db"
    assert call("up", *reversed(options)) == (0, [there])
    assert call("up", options[0]) == (0, [("info", "service shop updated"), there])
    assert call("up", project="other") == (0, [there])
    code, events = call("up", options[0], project="other")
    assert code == 1
    assert events[0][0] == "error"
    assert "was not created by this project" in events[0][1]
    assert "stays as it is" in call("down", project="other")[1][0][1]
    assert call("down") == (0, [("info", "service shop removed")])
    assert "shop" not in admin.ok("service", "ls", "-q").split()


def test_config_examples_in_the_manual_work_as_documented(
    site: CommandLineSite,
) -> None:
    admin = site.admin
    files = []
    for command, quoted in list_documented_commands("secrets#configs"):
        assert_documented_output(admin, command, quoted)
        if re.match(r"strongroom service (create|update)", command):
            files.append(site.agent.read("proxy", "nginx.conf"))
    admin.ok("service", "rollback", "proxy")
    files.append(site.agent.read("proxy", "nginx.conf"))
    assert files == [b"listen 8080;\n", b"listen 9090;\n", b"listen 8080;\n"]
    assert "in use" in admin.refused(1, "config", "rm", "nginx-1")
    assert admin.ok("service", "rm", "proxy") == "service proxy removed\n"
    assert admin.ok("config", "rm", "nginx-2") == "config nginx-2 removed\n"


def test_documented_template_renders_the_secret_and_is_updated_after_a_rotation(
    site: CommandLineSite,
) -> None:
    for command, quoted in list_documented_commands("secrets#a-secret-inside-a-config-file"):
        assert_documented_output(site.admin, command, quoted)
    password = site.agent.read("app", "app-db")
    assert password
    assert site.agent.read("app", "env") == b"DB_PASSWORD='%s'\n" % password
    site.admin.ok("secret", "rotate", "app-db", "-", stdin=b"it's new")
    assert site.agent.read("app", "env") == b"DB_PASSWORD='it'\\''s new'\n"


REFUSED = {
    "strongroom team update blue --grant-rm env=shared --keep-services": (
        ("team", "update", "blue", "--grant-rm", "env=shared"),
        "take these away first with `strongroom service update web --secret-rm shared-key`",
    ),
    "strongroom project update blue --max-secrets 100": (
        (
            "--context", "alice", "secret", "create", "blue-key", "--generate", "password",
            "--label", "team=blue",
        ),
        "project 'blue' (team=blue) has 1 of 1 secrets and configs",
    ),
}  # fmt: skip
"""Maps a command of teams.md to a command that must fail just before it, and to its error."""


def test_team_and_quota_examples_in_the_manual_print_the_documented_output(site: CommandLineSite):
    admin = site.admin
    admin.ok("secret", "create", "shared-key", "--label", "env=shared", "--generate", "password")
    admin.ok("operator", "add", "alice", "--role", "member", "--output", "alice.token")
    enrol = ("operator", "enrol", "--manager", site.join_address, "--context", "alice")
    admin.ok(*enrol, "--token-file", "alice.token")
    admin.ok("context", "use", "default")
    commands = [
        *list_documented_commands("teams#give-a-team-access"),
        *list_documented_commands("teams#set-quotas-with-projects"),
    ]
    assert set(REFUSED) <= {command for command, _ in commands}
    for command, quoted in commands:
        if command in REFUSED:
            words, output = REFUSED[command]
            assert output in admin.refused(1, *words)
        assert_documented_output(admin, command, quoted)
    rotate = ("--context", "alice", "secret", "rotate", "shared-key", "--generate", "password")
    assert "`strongroom team ls --context alice` shows what your teams" in admin.refused(3, *rotate)
    admin.ok("project", "rm", "blue")
    admin.ok("team", "rm", "blue", "--keep-services")


def remove_all_objects(admin: CommandLine) -> None:
    """Remove the services, configs and secrets that earlier tests left."""
    for kind in ("service", "config", "secret"):
        for name in admin.ok(kind, "ls", "-q").split():
            remove = (kind, "rm", name)
            wait_until(lambda remove=remove: admin.run(*remove).code == 0, f"{name} is removed")


def test_commands_create_deliver_rotate_and_remove_a_secret(site: CommandLineSite) -> None:
    admin = site.admin
    remove_all_objects(admin)
    (admin.home / "password.txt").write_bytes(b"first")
    assert (
        admin.ok("secret", "create", "db-password", "password.txt", "--label", "app=web")
        == "secret db-password created, version 1\n"
    )
    output = admin.ok("service", "create", "web", "--secret", "db-password", "--uid", "23001")
    assert re.fullmatch(r"service web on 1 of 1 node in .*s\n", output), output
    assert site.agent.read("web", "db-password") == b"first"
    output = admin.ok("secret", "rotate", "db-password", "-", stdin=b"second")
    assert re.fullmatch(r"version 2 on 1 of 1 node in .*s\n", output), output
    assert site.agent.read("web", "db-password") == b"second"
    table = admin.ok("service", "ps", "web").splitlines()
    assert table[0].split()[:2] == ["NODE", "NODE"]
    assert re.match(r"n1 +ready +running +db-password +db-password +2 +2 +", table[1]), table
    assert admin.ok("service", "ls", "-q") == "web\n"
    assert admin.ok("secret", "ls", "-q") == "db-password\n"
    assert admin.ok("secret", "ls", "-q", "--filter", "label=app=other") == ""
    shown = admin.json("secret", "inspect", "db-password")
    assert shown["name"] == "db-password"
    assert shown["used_by"] == ["web"]
    assert "web" in admin.refused(1, "secret", "rm", "db-password")
    output = admin.ok("service", "update", "web", "--constraint", "node.name==n1")
    assert output.startswith("settings v2 on 1 of 1 node")
    assert admin.ok("service", "rollback", "web").startswith("settings v3 on 1 of 1 node")
    assert admin.ok("service", "rm", "web") == "service web removed\n"
    wait_until(lambda: admin.run("secret", "rm", "db-password").code == 0, "it can be removed")


def test_exit_codes_distinguish_refusal_bad_usage_and_unreachable_manager(
    site: CommandLineSite,
) -> None:
    """A refused request exits with 1, bad usage with 2, and an unreachable manager with 5.

    Exit code 4, for a rollout that does not finish in time, is tested in test_waiting.py.
    """
    admin = site.admin
    assert "secret ls" in admin.refused(1, "secret", "inspect", "nothing")
    assert "--help" in admin.refused(2, "secret", "frobnicate")
    secret_argument = admin.refused(2, "secret", "create", "named", "file", "typed-by-mistake")
    assert "typed-by-mistake" not in secret_argument
    admin.refused(1, "secret", "create", "named", "no-such-file")
    admin.refused(1, "secret", "create", "bad/name", "-", stdin=b"value")
    assert "empty" in admin.refused(1, "secret", "create", "named", "-", stdin=b"")
    assert "too large" in admin.refused(1, "secret", "create", "named", "-", stdin=bytes(512_000))
    without_context = site.open_shell("stranger")
    without_context.refused(1, "secret", "ls")
    manager = site.cluster.managers[0]
    manager.stop()
    try:
        admin.refused(5, "secret", "ls")
        manager.start()
        error = admin.refused(5, "secret", "ls")
        assert "lock" in error or "no manager" in error
    finally:
        if not manager.running:
            manager.start()
        output = admin.ok(
            "unlock", "--key-file", str(site.key_file), "--admin-socket", site.admin_socket
        )
        assert output.endswith("unlocked\n")
    admin.ok("secret", "ls")


def test_unlock_with_the_wrong_key_is_refused(site: CommandLineSite) -> None:
    manager = site.cluster.managers[0]
    manager.kill()
    manager.start()
    wrong = manager.admin("POST", "/admin/unlock-key").body["unlock_key"]
    socket = site.admin_socket
    site.admin.refused(3, "unlock", "--admin-socket", socket, stdin=wrong.encode())
    assert manager.state() == "locked"
    site.admin.refused(1, "unlock", "--admin-socket", socket, stdin=b"no key at all")
    assert "locked" in site.admin.ok("status", "--admin-socket", socket)
    key = site.key_file.read_bytes()
    site.admin.ok("unlock", "--admin-socket", socket, stdin=key)
    site.admin.ok("secret", "ls")


def test_init_is_refused_if_the_manager_already_has_data(site: CommandLineSite) -> None:
    admin = site.admin
    flags = ("init", "--engine", site.cluster.engine, "--admin-socket", site.admin_socket)
    refused = admin.refused(
        1, *flags, "--context", "second", "--unlock-key-file", str(admin.home / "second.key")
    )
    assert "already belongs to a cluster" in refused
    assert not (admin.home / "second.key").exists()
    assert "terminal" in admin.refused(1, *flags, "--context", "second")
    key = str(admin.home / "third.key")
    assert "context" in admin.refused(1, *flags, "--unlock-key-file", key)


def test_removed_join_token_is_no_longer_listed_or_accepted(site: CommandLineSite) -> None:
    admin = site.admin
    token = admin.ok("token", "create", "--role", "worker", "--ttl", "10m", "--uses", "2")
    assert re.fullmatch(r"SRTKN-1-\S+\n", token)
    (listed,) = admin.json("token", "ls")
    assert listed["uses_left"] == 2
    assert token.strip().rsplit("-", 1)[1] not in str(listed)
    admin.ok("token", "rm", listed["id"])
    assert admin.json("token", "ls") == []
    late = admin.run(
        "join", "--name", "late", "--data-dir", str(admin.home / "late"),
        "--manager", site.join_address, stdin=token.encode(), program="strongroom-agent",
    )  # fmt: skip
    assert late.code != 0
    assert "token" in late.stderr


@pytest.mark.needs_sqlite(reason="on etcd, a second manager may join")
def test_sqlite_cluster_refuses_a_join_token_for_a_second_manager(site: CommandLineSite) -> None:
    refusal = site.admin.refused(1, "token", "create", "--role", "manager")
    assert "strongroom store migrate" in refusal


def test_operator_can_run_only_commands_of_their_role_and_none_once_removed(site: CommandLineSite):
    admin = site.admin
    admin.ok("secret", "create", "web-key", "-", "--label", "app=web", stdin=b"w")
    admin.ok("secret", "create", "ops-key", "-", "--label", "app=ops", stdin=b"o")
    people = {}
    for name, words in {
        "anna": ("--role", "auditor"),
        "dirk": ("--role", "deployer", "--label", "app=web"),
    }.items():
        token = admin.ok("operator", "add", name, *words)
        people[name] = site.open_shell(name)
        enrol = ("operator", "enrol", "--manager", site.join_address)
        people[name].ok(*enrol, stdin=token.encode())
        again = site.open_shell(f"{name}-again")
        again.refused(3, *enrol, stdin=token.encode())
    anna, dirk = people["anna"], people["dirk"]
    assert anna.ok("secret", "ls", "-q").split() == ["ops-key", "web-key"]
    anna.refused(3, "secret", "rotate", "web-key", "-", stdin=b"x")
    dirk.ok("secret", "rotate", "web-key", "-", stdin=b"x")
    dirk.refused(3, "secret", "rotate", "ops-key", "-", stdin=b"x")
    dirk.refused(3, "operator", "add", "evil", "--role", "admin")
    dirk.refused(3, "token", "create", "--role", "worker")
    roles = {row["name"]: row["role"] for row in admin.json("operator", "ls")}
    assert {"admin": "admin", "anna": "auditor", "dirk": "deployer"}.items() <= roles.items()

    socket = site.admin_socket
    dirk.ok("operator", "renew", "dirk", "--admin-socket", socket)
    dirk.ok("secret", "rotate", "web-key", "-", stdin=b"y")
    admin.ok("operator", "rm", "dirk")
    dirk.refused(3, "secret", "ls")


def test_other_teams_cannot_reuse_the_name_of_a_removed_service_until_the_name_is_released(
    site: CommandLineSite,
) -> None:
    admin = site.admin
    teams = {}
    for team in ("red", "blue"):
        words = ("--role", "deployer", "--label", f"team={team}")
        token = admin.ok("operator", "add", f"of-{team}", *words)
        teams[team] = site.open_shell(f"of-{team}")
        enrol = ("operator", "enrol", "--manager", site.join_address)
        teams[team].ok(*enrol, stdin=token.encode())
    red, blue = teams["red"], teams["blue"]
    pay = ("service", "create", "pay", "--certificate", "--detach")
    blue.ok(*pay, "--label", "team=blue")
    in_use, _, _ = red.refused(1, *pay, "--label", "team=red").partition(" (request")
    blue.ok("service", "rm", "pay")
    assert red.refused(1, *pay, "--label", "team=red").startswith(in_use)
    assert red.ok("service", "names", "-q") == ""
    red.refused(3, "service", "names", "--give-up", "pay")
    assert blue.ok("service", "names", "-q") == "pay\n"

    blue.ok(*pay, "--label", "team=blue")
    assert blue.ok("service", "names", "-q") == ""
    blue.ok("service", "rm", "pay", "--give-up-name")
    red.ok(*pay, "--label", "team=red")
    red.ok("service", "rm", "pay")
    admin.ok("service", "names", "--give-up", "pay")
    assert "pay" not in admin.ok("service", "names", "-q").split()  # others of this file are kept


def test_cli_contexts_are_saved_in_private_files_and_can_be_selected_and_removed(
    site: CommandLineSite,
):
    shell = site.open_shell("contexts")
    socket = site.admin_socket
    for name in ("one", "two"):
        shell.ok("operator", "renew", "admin", "--context", name, "--admin-socket", socket)
    assert shell.ok("context", "ls", "-q").split() == ["one", "two"]
    files = [path for path in (shell.home / "strongroom").rglob("*") if path.is_file()]
    assert files
    assert {path.stat().st_mode & 0o777 for path in files} == {0o600}
    assert (shell.home / "strongroom").stat().st_mode & 0o777 == 0o700
    shell.ok("context", "use", "two")
    assert "PRIVATE" not in shell.ok("context", "show")
    shell.ok("--context", "two", "secret", "ls")
    shell.ok("context", "rm", "two")
    shell.refused(1, "--context", "two", "secret", "ls")
    # The harness's own certificate is the admin's third newest by now.
    site.admin.ok("operator", "renew", "admin", "--context", "default", "--admin-socket", socket)


def test_status_and_node_commands_show_the_cluster_state(site: CommandLineSite) -> None:
    admin = site.admin
    status = admin.json("status")
    assert status["engine"]["kind"] == site.cluster.engine
    assert len(status["managers"]) == 1
    table = admin.ok("status")
    assert "m1" in table
    (node,) = admin.json("node", "ls")
    assert node["name"] == "n1"
    assert node["state"] == "ready"
    assert node["availability"] == "active"
    admin.ok("node", "drain", "n1")
    assert admin.json("node", "inspect", "n1")["availability"] == "drain"
    admin.ok("node", "activate", "n1")
    assert admin.ok("node", "ls", "-q") == "n1\n"
    assert admin.ok("manager", "ls", "-q") == "m1\n"


def test_backup_is_restored_into_an_empty_manager(site: CommandLineSite) -> None:
    """After a restore, an existing node receives secrets again once an admin runs `node admit`.

    This test replaces the cluster that this file's tests share, so it must run last.
    """
    admin = site.admin
    admin.ok("secret", "create", "kept", "-", stdin=b"canary-of-the-backup")
    admin.ok("service", "create", "keeper", "--secret", "kept")
    admin.ok("backup", "key", "create", "--output", "recovery.key")
    (recovery_key,) = admin.json("backup", "key", "ls")
    token = admin.ok("operator", "add", "nightly", "--role", "backup")
    nightly = site.open_shell("nightly")
    nightly.ok("operator", "enrol", "--manager", site.join_address, stdin=token.encode())
    nightly.refused(3, "secret", "ls")
    nightly.ok("backup", "create", "today.backup")
    path = str(nightly.home / "today.backup")
    assert b"canary" not in Path(path).read_bytes()
    admin.ok("backup", "create", "--admin-socket", site.admin_socket, "by-root.backup")
    keys = {"unlock": str(site.key_file), "recovery": str(admin.home / "recovery.key")}
    for name, key in keys.items():
        shown = nightly.json("backup", "verify", path, f"--{name}-key-file", key)
        assert shown["contains"]["secret"] == len(admin.json("secret", "ls"))
        assert shown["opened_by"][1] == f"recovery key {recovery_key['id']}"

    admin.ok("secret", "create", "later", "-", stdin=b"in the increment")
    nightly.ok("backup", "create", "--since", path, "later.backup")
    increment = str(nightly.home / "later.backup")

    admin.ok("secret", "rotate", "kept", "-", stdin=b"lost with the store")
    admin.ok("secret", "create", "late", "-", stdin=b"lost too")
    admin.ok("service", "create", "latecomer", "--secret", "late")
    (manager,), agent = site.cluster.managers, site.agent
    manager.stop()
    shutil.rmtree(manager.base / "data")
    manager.start()
    socket, root = ("--admin-socket", str(manager.admin_socket)), site.open_shell("restored")
    command = (
        "backup", "restore", path, increment, "--engine", site.cluster.engine, *socket,
        "--recovery-key-file",
    )  # fmt: skip
    output = root.ok(*command, keys["recovery"], "--new-unlock-key-file", "new.key")
    assert "strongroom operator add nightly --role backup --output nightly.token" in output
    assert "strongroom node admit n1\n" in output
    root.refused(1, *command, keys["recovery"], "--new-unlock-key-file", "2.key", "--context", "b")
    root.ok("unlock", *socket, "--unlock-key-file", "new.key")
    assert "later" in root.ok("secret", "ls", "-q").split()
    root.ok("secret", "rotate", "kept", "-", "--detach", stdin=b"new life")
    wait_until(lambda: root.run("node", "admit", "n1").code == 0, "n1 calls and is admitted")
    wait_until(lambda: agent.read("keeper", "kept") == b"new life", "n1 has no lost version")
    (late,) = root.json("backup", "lost")
    assert late["secret"] == "late"
    assert late["versions"] == [1]
    assert late["nodes"] == ["n1"]
    assert "late 1 on n1; see `strongroom backup lost`" in root.ok("status")
    assert "not in this store" in root.ok("backup", "lost", "--rotate")
    assert agent.read("latecomer", "late") == b"lost too"
    root.ok("backup", "lost", "--discard", "late")
    wait_until(lambda: agent.read("latecomer", "late") is None, "n1 has dropped it")
    assert root.json("backup", "lost") == []
