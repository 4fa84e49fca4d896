"""Type the user guide's commands and the Redis hook example into a `strongroom dev` terminal."""

import re
import subprocess
import tempfile
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.harness.clusters.dev import (
    NO_NAMESPACES,
    STRONGROOM,
    TIMEOUT_S,
    WITHOUT_ROOT,
    Terminal,
    new_user,
)
from tests.harness.clusters.running import wait_until
from tests.harness.documentation.how_to_pages import GUIDE_IN_DEV, PAGES
from tests.harness.documentation.pages import read_section
from tests.harness.network.ports import find_free_ports
from tests.harness.servers.database import (
    mariadb_admits,
    query_redis,
    redis_admits,
    run_mariadb,
    run_redis,
)
from tests.harness.servers.postgresql import run_postgresql

PROMPT = "(strongroom dev) $ "


def parse_steps(page):
    """Yield each command in the console blocks of a Markdown page, with its documented output."""
    for block in re.findall(r"```console\n(.*?)```", page, re.DOTALL):
        for step in re.split(r"^\$ ", re.sub(r"\\\n\s*", "", block), flags=re.MULTILINE)[1:]:
            command, _, quoted = step.partition("\n")
            yield (step.rstrip(), "") if command.endswith("<<'END'") else (command, quoted)


def type_command(terminal, command, password_prompts=()):
    """Type `command` into the terminal's shell; return its output and whether it exited with 0."""
    terminal.type(f"{command}\n")
    for prompt in password_prompts:
        terminal.read_until(prompt)
        terminal.type("Sésame, of the hook\n")
    output = terminal.read_until(PROMPT).partition("\n")[2]
    terminal.type("echo $?\n")
    return output, terminal.read_until(PROMPT).endswith("\n0\n")


def mask_times(text):
    return re.sub(r"in [\d.]+ m?s|just now|\d+ \w+ ago", "TIME", text)


def follow_step(terminal, command, quoted):
    if command.startswith("tail "):
        wait_until(lambda: type_command(terminal, command)[0] == quoted, quoted, TIMEOUT_S)
        return
    prompts = re.match(r"(?:.*(?:[Pp]assword|again).*:\n)*", quoted)[0]
    output, has_succeeded = type_command(terminal, command, prompts.splitlines())
    quoted = quoted.removeprefix(prompts)
    assert has_succeeded, (command, output)
    assert mask_times(quoted).rstrip() in mask_times(output), command


def open_dev(user, rights):
    (user.home / ".bashrc").write_text("PS1='$ '; set +o emacs\n")
    terminal = Terminal(user, *rights, STRONGROOM, "dev")
    terminal.read_until(PROMPT)
    return terminal


def leave_dev(user, terminal, command):
    terminal.type(f"{command}\n")
    assert terminal.process.wait(TIMEOUT_S) == 0
    terminal.close()
    assert user.find_leftovers() == []


def test_guide_commands_run_in_order_and_print_the_documented_output(tmp_path):
    with new_user(tmp_path) as user:
        terminal = open_dev(user, WITHOUT_ROOT)
        for place in (*GUIDE_IN_DEV, "swarm"):
            for command, quoted in parse_steps(read_section(PAGES, place)):
                follow_step(terminal, command, quoted)
        files = "$STRONGROOM_DEV/secrets/web"
        follow_step(terminal, f"cat {files}/db-password", "first")
        follow_step(terminal, f"! cmp {files}/session-key{{,.previous}}", "differ")
        leave_dev(user, terminal, "exit")


@pytest.mark.parametrize(
    "rights",
    [
        pytest.param((), id="root", marks=pytest.mark.needs_root),
        pytest.param(WITHOUT_ROOT, id="ordinary"),
        pytest.param(NO_NAMESPACES, id="container", marks=pytest.mark.needs_root),
    ],
)
def test_documented_redis_example_can_log_in_before_and_after_a_password_rotation(tmp_path, rights):
    with new_user(tmp_path) as user, tempfile.TemporaryDirectory(dir="/tmp") as directory:
        project = Path(directory, "shop")
        project.parent.chmod(0o755)
        (port,) = find_free_ports(1)
        page = read_section(PAGES, "hooks#try-it-with-redis")
        page = page.replace("6390", str(port)).replace("/tmp/shop", str(project))
        *steps, clean_up, (end, _) = parse_steps(page)
        terminal = open_dev(user, rights)
        for command, quoted in steps:
            follow_step(terminal, command, quoted)
        # The hook owns the password now, so an import refuses it. Its advice adds what is new.
        entries = "printf 'DB_PASSWORD=first\\nB=1' | "
        refusal, has_succeeded = type_command(
            terminal, f"{entries}strongroom secret import - --service shop"
        )
        advice = "strongroom secret import - B --service=shop"
        assert not has_succeeded
        assert f"`{advice}`" in refusal
        follow_step(terminal, entries + advice, "shop-b created\n")
        follow_step(terminal, *clean_up)  # only now, because the import restarts app.sh
        leave_dev(user, terminal, end)


@contextmanager
def on_postgresql(_home):
    """Yield the port, the line that logs the client in, the service's file, and a login with it."""
    with run_postgresql() as server:
        server.query("CREATE ROLE web LOGIN PASSWORD 'first'")
        server.query("CREATE DATABASE app OWNER web")
        server.query("ALTER ROLE admin PASSWORD 'root'")
        server.set_hba("host all +web,strongroom,admin 127.0.0.1/32 scram-sha-256")

        def admits(url):
            argv = [server.programs / "psql", "-XAtw", url, "-c", "SELECT current_user"]
            return subprocess.run(argv, capture_output=True, check=False).stdout == b"web\n"

        login = f"PGHOST=127.0.0.1 PGPORT={server.port} PGUSER=admin PGPASSWORD=root PGDATABASE=app"
        yield server.port, f"export {login}", "db-url", admits


@contextmanager
def on_mariadb(home):
    (port,) = find_free_ports(1)
    with run_mariadb(port=port) as base:
        create = "DROP USER IF EXISTS ''@localhost; CREATE USER web IDENTIFIED BY 'first'"
        assert mariadb_admits(base, "root", "", create)
        (home / ".my.cnf").write_text(f"[client]\nuser=root\nsocket={base}/socket\n")
        yield port, "true", "db-password", lambda value: mariadb_admits(base, "web", value)


@contextmanager
def on_redis(_home):
    (port,) = find_free_ports(1)
    with run_redis(
        "maxclients 100", arguments=["--bind", "127.0.0.1", "--port", str(port)]
    ) as base:
        query_redis(base, "ACL", "SETUSER", "web", "on", ">first")
        login = f"alias redis-cli='redis-cli -p {port}'"
        yield port, login, "db-password", lambda value: redis_admits(base, "web", value)


@pytest.mark.parametrize("on", [on_postgresql, on_mariadb, on_redis], ids=lambda on: on.__name__)
def test_recipe_for_each_database_ends_with_a_login_that_rotates(tmp_path, on):
    with new_user(tmp_path) as user, on(user.home) as (port, log_in_client, file, admits):
        page = read_section(PAGES, f"hooks#{on.__name__.removeprefix('on_')}")
        terminal = open_dev(user, WITHOUT_ROOT)
        follow_step(terminal, log_in_client, "")
        for command, quoted in parse_steps(re.sub(r"(?<=127.0.0.1:)\d+", str(port), page)):
            follow_step(terminal, command, quoted)

        def read_file():
            return type_command(terminal, f"cat $STRONGROOM_DEV/secrets/web/{file}")[0].strip()

        first = read_file()
        assert admits(first)
        follow_step(terminal, "strongroom secret rotate db-password --generate", "is revoked")
        assert admits(read_file())
        assert not admits(first)
        leave_dev(user, terminal, "exit")
