"""The lab names the flag that helps when it may not write into the checkout that it runs from."""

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
def test_refused_file_in_the_checkout_comes_with_its_flag(name, advice, monkeypatch, capsys):
    def refuse(_arguments, layout):
        raise PermissionError(13, "Permission denied", str((layout.repository / name).resolve()))

    monkeypatch.setattr(command_line, "_run", refuse)
    assert main(["lab"]) == command_line.UNUSABLE
    assert capsys.readouterr().err.endswith(f"{advice}\n")
