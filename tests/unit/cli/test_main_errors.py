"""Tests that both executables lay out their errors for a terminal, and list a group's commands."""

import sys

import pytest

from strongroom.agent.cli.exec import execute
from strongroom.agent.cli.main import main as run_agent
from strongroom.agent.programs import launch
from strongroom.cluster.client.output import warn


def use_terminal(monkeypatch, *streams):
    monkeypatch.setenv("COLUMNS", "50")
    monkeypatch.setenv("TERM", "dumb")
    for stream in streams:
        monkeypatch.setattr(stream, "isatty", lambda: True)


@pytest.mark.parametrize(
    ("line", "command"),
    [
        ("status --format json", "strongroom dev"),
        ("status", "strongroom dev"),
        ("secret ls --nonsense", "strongroom secret ls --help"),
    ],
)
def test_error_on_a_terminal_has_its_command_on_a_line(run, monkeypatch, line, command):
    use_terminal(monkeypatch, sys.stderr)
    assert f"    {command}" in run(*line.split()).err.splitlines()


def test_error_stays_one_line_on_a_terminal_that_also_gets_json(run, monkeypatch):
    use_terminal(monkeypatch, sys.stdout, sys.stderr)
    assert run("status", "--format", "json").err.count("\n") == 1


@pytest.mark.parametrize("group", ["secret", "key unlock", "operator signing-key"])
def test_bare_group_lists_its_commands(run, group):
    done = run(*group.split())
    problem, commands, _ = done.err.split("; ")
    assert done.code == 2
    assert problem == "strongroom: error: the following arguments are required: COMMAND"
    assert {"ls", "rm"} <= set(commands.removeprefix("choose from ").split(", "))


def test_bare_agent_lists_its_commands(capsys):
    with pytest.raises(SystemExit, match="2"):
        run_agent([])
    assert "required: COMMAND; choose from run, join, " in capsys.readouterr().err


def test_get_with_a_service_advises_exec_on_its_own_line(capsys, monkeypatch):
    use_terminal(monkeypatch, sys.stderr)
    with pytest.raises(SystemExit, match="2"):
        run_agent(["get", "--service", "web", "db"])
    advice = "    strongroom-agent exec --service SERVICE --job -- strongroom-agent get NAME"
    assert advice in capsys.readouterr().err.splitlines()


def test_error_of_exec_is_laid_out_on_a_terminal(capfd, monkeypatch):
    use_terminal(monkeypatch, sys.stderr)
    launch.complain("see `strongroom status`")
    assert capfd.readouterr().err == "strongroom-agent exec: see:\n    strongroom status\n"


@pytest.mark.parametrize(
    ("warning", "shown"),
    [
        ("  a   b `strongroom status`", "  a   b `strongroom status`"),
        (f"open http://{'a-b/' * 20} now", f"open\nhttp://{'a-b/' * 20}\n  now"),
        (
            "the remaining managers tolerate no failure; see `strongroom status`",
            "the remaining managers tolerate no\n  failure; see:\n    strongroom status",
        ),
    ],
)
def test_only_a_long_warning_is_wrapped_and_only_between_words(capsys, monkeypatch, warning, shown):
    use_terminal(monkeypatch, sys.stderr)
    warn(warning)
    assert capsys.readouterr().err == f"strongroom: {shown}\n"


def test_secret_update_with_a_file_advises_only_rotate(run):
    done = run("secret", "update", "db", "app.sh")
    assert done.code == 2
    assert done.err.split("`")[1::2] == ["strongroom secret rotate NAME FILE"]


def test_exec_without_root_or_cluster_advises_dev(capsys, monkeypatch):
    monkeypatch.setattr("os.geteuid", lambda: 1000)
    monkeypatch.delenv("STRONGROOM_DEV", raising=False)
    assert execute(None) == 2
    assert "run `strongroom dev`" in capsys.readouterr().err
