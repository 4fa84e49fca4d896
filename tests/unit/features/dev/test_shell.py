"""Tests that commands in a `strongroom dev` shell cannot reach the user's other clusters."""

import os
import shutil
import subprocess
import sys
from argparse import Namespace

import pytest

from strongroom import __version__
from strongroom.cluster.cli.main import _reordered, main
from strongroom.cluster.cli.shared.arguments import Parser
from strongroom.cluster.client import context_files
from strongroom.cluster.client.context_files import read_settings
from strongroom.cluster.features.dev.command import add_commands, describe_missing_isolation
from strongroom.cluster.features.dev.directory import MARKER
from strongroom.cluster.features.dev.shell import (
    PROMPT,
    build_environment,
    link_programs,
    prepare_shell,
)
from strongroom.cluster.protocol import dev_paths
from strongroom.cluster.protocol.errors import NotFound
from tests.harness.clusters.dev import Terminal, new_user

VERSION = f"strongroom {__version__}"
POSIX = """
export STRONGROOM_CONTEXT=production PATH=/usr/bin:/bin OWN=read
alias strongroom='echo wrong'
PS1='own> '
"""
START_FILES = {
    "sh": {".shrc": POSIX},
    "bash": {".bashrc": f"{POSIX}PROMPT_COMMAND=\"PS1='own> ';\""},
    "zsh": {".zshenv": "ZDOTDIR=~/z", "z/.zshrc": f"{POSIX}precmd() {{ PS1='own> ' }}"},
    "fish": {
        ".local/share/fish/generated_completions/present": "",
        ".config/fish/config.fish": """
set -gx STRONGROOM_CONTEXT production; set -gx PATH /usr/bin /bin; set -gx OWN read
alias strongroom='echo wrong'
function fish_prompt; printf 'own> '; end
""",
    },
}


@pytest.mark.parametrize("shell", START_FILES)
def test_dev_shell_reads_the_users_rc_files_and_still_uses_the_dev_cluster(shell, tmp_path):
    if shutil.which(shell) is None:
        pytest.skip(f"no {shell}")
    for name, content in START_FILES[shell].items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(content)
    with new_user(tmp_path) as user:
        directory = user.runtime / "it's a directory"
        directory.mkdir()
        link_programs(directory)
        own = {"SHELL": shutil.which(shell), "ENV": str(tmp_path / ".shrc")}
        command, environment = prepare_shell(directory, user.environment | own)
        terminal = Terminal(user, *command, env=environment)
        terminal.read_until(f"{PROMPT}own>")
        terminal.type(
            'strongroom --version; printenv STRONGROOM_CONTEXT || echo "$OWN $STRONGROOM_DEV."\n'
        )
        assert VERSION in terminal.read_until(f"read {directory}.")
        assert PROMPT not in terminal.read_until(f"{PROMPT}own>")
        if shell != "sh":
            terminal.type("strongroom --vers\t\n")
            terminal.read_until(VERSION)
        terminal.close()


@pytest.mark.control("T-128", without="cluster/client/context_files.py::_read_dev_settings")
def test_dev_shell_ignores_the_users_saved_cluster_contexts(tmp_path, monkeypatch):
    own = {"XDG_CONFIG_HOME": str(tmp_path / "own"), "STRONGROOM_CONTEXT": "production"}
    inside = own | {dev_paths.VARIABLE: str(tmp_path / "dev")}
    with pytest.raises(NotFound, match="has ended"):
        read_settings(inside)
    (tmp_path / "dev" / dev_paths.CONTEXTS).mkdir(parents=True)
    assert read_settings(inside).directory.is_relative_to(tmp_path / "dev")
    monkeypatch.setattr(context_files, "_read_dev_settings", lambda _: read_settings(own))
    assert read_settings(inside).directory.is_relative_to(tmp_path / "own")


def test_cli_still_uses_the_dev_cluster_if_only_the_path_variable_is_inherited(tmp_path):
    """Tools such as tox keep PATH but remove unknown environment variables. Commands that they run
    inside `strongroom dev` must still use the temporary cluster, or they could change the user's
    real one.
    """
    directory = tmp_path / "dev"
    (directory / dev_paths.CONTEXTS).mkdir(parents=True)
    link_programs(directory)
    own = tmp_path / ".config/strongroom/contexts/production.json"
    own.parent.mkdir(parents=True)
    own.touch()
    environment = {"HOME": str(tmp_path), "PATH": str(directory / dev_paths.PROGRAMS)}

    def run(*words):
        return subprocess.run(words, env=environment, capture_output=True, text=True, check=False)

    (directory / MARKER).touch()
    run("strongroom", "context", "rm", "production")
    assert own.exists()
    assert f"no socket at {directory}/run/" in run("strongroom-agent", "ls").stderr
    (directory / MARKER).unlink()  # now it is like any other directory of programs
    assert run("strongroom", "context", "rm", "production").returncode == 0
    assert not own.exists()


def test_all_default_paths_are_inside_the_dev_directory():
    source = """
from strongroom.agent import config as agent
from strongroom.agent.cli import exec, join, workload
from strongroom.agent.features.spiffe import command as spiffe
from strongroom.cluster import config as manager
from strongroom.cluster.cli.shared import arguments
for module in (agent, exec, join, spiffe, workload, manager, arguments):
    print(*(value for name, value in vars(module).items() if name.startswith("DEFAULT_")))
"""
    environment = os.environ | {dev_paths.VARIABLE: "/inside"}
    printed = subprocess.check_output([sys.executable, "-c", source], env=environment, text=True)
    paths = [word for word in printed.split() if word.startswith("/")]
    assert len(paths) >= 9
    assert [path for path in paths if not path.startswith("/inside/")] == []


def test_dev_shell_unsets_docker_variables_only_if_they_point_to_a_strongroom_cluster(
    tmp_path, monkeypatch
):
    monkeypatch.setenv("DOCKER_HOST", "tcp://127.0.0.1:7443")
    monkeypatch.setenv("DOCKER_CERT_PATH", str(tmp_path))
    assert "DOCKER_HOST" in build_environment(tmp_path)
    (tmp_path / "env.sh").touch()
    assert "DOCKER_HOST" not in build_environment(tmp_path)


@pytest.mark.parametrize("isolation", ["full", "paths", "none"])
def test_warning_about_missing_service_isolation_mentions_swap_only_if_swap_is_on(isolation):
    line = describe_missing_isolation(isolation, is_swapped=True)
    assert "swap" in line.lower()
    assert "\n" not in line
    assert "swap" not in describe_missing_isolation(isolation, is_swapped=False).lower()


@pytest.mark.parametrize(
    "words",
    [["dev", "-q", "--"], ["dev", "--quiet"], ["-q", "dev", "--"], ["-q", "dev"]],
    ids=" ".join,
)
def test_dev_does_not_parse_flags_of_the_wrapped_command(words):
    command = ["grep", "-v", "--", "--context"]
    parser = Parser()
    add_commands(parser)
    args = parser.parse_strictly(_reordered([*words, *command])[1:], Namespace())
    assert args.quiet
    assert args.words in (command, ["--", *command])


@pytest.mark.needs_root
def test_dev_directory_owned_by_another_user_is_refused(tmp_path):
    (tmp_path / dev_paths.CONTEXTS).mkdir(parents=True)
    os.chown(tmp_path, 1000, 1000)
    with pytest.raises(NotFound, match="another user's"):
        read_settings({dev_paths.VARIABLE: str(tmp_path)})


@pytest.mark.parametrize("words", [["dev", "--", ""], ["--context", "production", "dev"]])
def test_dev_refuses_the_context_flag_or_an_empty_command_to_run(words, capsys):
    assert main(words) == 2
    assert "leave" in capsys.readouterr().err
