"""Type the user guide's commands and the Redis hook example into a `strongroom dev` terminal."""

import re
import tempfile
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

PROMPT = "(strongroom dev) $ "


def parse_steps(page):
    """Yield each command in the console blocks of a Markdown page, with its documented output."""
    for block in re.findall(r"```console\n(.*?)```", page, re.DOTALL):
        for step in re.split(r"^\$ ", re.sub(r"\\\n\s*", "", block), flags=re.MULTILINE)[1:]:
            command, _, quoted = step.partition("\n")
            yield (step.rstrip(), "") if command.endswith("<<'END'") else (command, quoted)


def type_command(terminal, command):
    """Type `command` into the terminal's shell; return its output and whether it exited with 0."""
    terminal.type(f"{command}\n")
    output = terminal.read_until(PROMPT).partition("\n")[2]
    terminal.type("echo $?\n")
    return output, terminal.read_until(PROMPT).endswith("\n0\n")


def mask_times(text):
    return re.sub(r"in [\d.]+ m?s|just now|\d+ \w+ ago", "TIME", text)


def follow_step(terminal, command, quoted):
    if command.startswith("tail "):
        wait_until(lambda: type_command(terminal, command)[0] == quoted, quoted, TIMEOUT_S)
        return
    output, has_succeeded = type_command(terminal, command)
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
