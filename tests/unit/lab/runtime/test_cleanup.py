"""A lab has its directories for itself, whichever checkout it was started from."""

from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pytest

from strongroom.lab.machine.layout import MARKER, Layout
from strongroom.lab.runtime import cleanup
from strongroom.lab.terminal.shell import LabError


def start(layout: Layout) -> None:
    with cleanup.only_lab(layout):
        cleanup.clear_away(layout)


@pytest.mark.parametrize("errand", [start, cleanup.reset])
def test_lab_of_another_checkout_leaves_a_running_one_alone(
    tmp_path: Path, errand: Callable[[Layout], object]
) -> None:
    running = Layout(tmp_path, tmp_path / "first", tmp_path / "run", 1)
    second = replace(running, state=tmp_path / "second")
    with cleanup.only_lab(running):
        running.runtime.mkdir()
        (running.runtime / MARKER).touch()
        with pytest.raises(LabError, match="a lab is already running"):
            errand(second)
        assert (running.runtime / MARKER).exists()
    errand(second)
    assert not running.runtime.exists()
    assert not running.runtime_lock.exists()
