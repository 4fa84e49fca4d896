"""Tests that the lab suggests a flag for another path when the checkout is not writable."""

import pytest

from strongroom.cluster.cli.main import main
from strongroom.lab import command_line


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
