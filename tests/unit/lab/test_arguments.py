"""The lab's command line accepts what the released `make lab` accepted."""

import pytest

from strongroom.cluster.cli.main import main


@pytest.mark.parametrize(
    ("words", "shown"), [(["--li"], "stolen-worker"), (["task", "--li"], "too-much")]
)
def test_flags_may_be_abbreviated(words, shown, capsys):
    assert main(["lab", *words]) == 0
    assert shown in capsys.readouterr().out
