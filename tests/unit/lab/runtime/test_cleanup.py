"""Tests that a lab started from another checkout cannot delete a running lab's directories."""

from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pytest

from strongroom.lab.machine.layout import MARKER, Layout
from strongroom.lab.runtime import cleanup
from strongroom.lab.terminal.shell import LabError


def start_lab(layout: Layout) -> None:
    with cleanup.only_lab(layout):
        cleanup.clear_away(layout)


@pytest.mark.parametrize("action", [start_lab, cleanup.reset])
def test_running_lab_blocks_starting_or_resetting_a_lab_from_another_checkout(
    tmp_path: Path, action: Callable[[Layout], object]
) -> None:
    running = Layout(tmp_path, tmp_path / "first", tmp_path / "run", 1)
    second = replace(running, state=tmp_path / "second")
    with cleanup.only_lab(running):
        running.runtime.mkdir()
        (running.runtime / MARKER).touch()
        with pytest.raises(LabError, match="a lab is already running"):
            action(second)
        assert (running.runtime / MARKER).exists()
    action(second)
    assert not running.runtime.exists()
    assert not running.runtime_lock.exists()
