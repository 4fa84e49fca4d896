"""Tests that the lab suggests commands that work when the checkout is not writable."""

import shlex

import pytest

from strongroom.cluster.cli.main import main
from strongroom.lab import command_line
from strongroom.lab.terminal.shell import LabError


@pytest.mark.parametrize(
    ("name", "advice"),
    [
        (".lab", "--directory DIRECTORY"),
        ("class.key.new", "--file FILE"),
        ("student.key", "--student FILE"),
        ("../elsewhere", "elsewhere'"),
    ],
)
def test_lab_suggests_a_workaround_if_the_repository_is_not_writable(
    name, advice, monkeypatch, capsys
):
    def refuse(_arguments, layout):
        raise PermissionError(13, "Permission denied", str((layout.repository / name).resolve()))

    monkeypatch.setattr(command_line, "_run", refuse)
    assert main(["lab"]) == command_line.UNUSABLE
    assert capsys.readouterr().err.endswith(f"{advice}\n")


@pytest.mark.parametrize("words", ["", " --verbose", " task rotate", " shell red", " reset"])
def test_suggested_command_uses_the_same_directories_and_ports(
    words, tmp_path, monkeypatch, capsys
):
    def suggest(_arguments, layout):
        used.append((layout.state, layout.runtime, layout.first_port))
        raise LabError(f"run `strongroom lab{words}`")

    used = []
    monkeypatch.setattr(command_line, "_run", suggest)
    state, runtime = tmp_path / "my lab", tmp_path / "run"
    main(["lab", "--directory", str(state), "--runtime", str(runtime), "--port", "20000"])
    main(shlex.split(capsys.readouterr().err.split("`")[1])[1:])
    assert used == [(state, runtime, 20000)] * 2
