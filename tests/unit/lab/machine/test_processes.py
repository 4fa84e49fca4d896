"""Starting and stopping the lab's processes."""

import signal
import subprocess
from pathlib import Path

import pytest

from strongroom.lab.machine.layout import Layout
from strongroom.lab.machine.processes import INTERRUPTS, Processes


@pytest.mark.parametrize("number", INTERRUPTS, ids=lambda number: number.name)
def test_process_is_stopped_if_the_lab_is_interrupted_while_starting_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, number: signal.Signals
) -> None:
    layout = Layout(tmp_path, tmp_path / "state", tmp_path / "run", 20_000)
    for directory in (layout.logs, layout.process_files):
        directory.mkdir(parents=True)
    started, start = [], subprocess.Popen

    def start_and_interrupt(*args, **kwargs):
        started.append(start(*args, **kwargs))
        signal.raise_signal(number)
        return started[0]

    monkeypatch.setattr(subprocess, "Popen", start_and_interrupt)
    processes = Processes(layout, {})
    handler = signal.signal(number, signal.default_int_handler)
    try:
        with pytest.raises(KeyboardInterrupt):
            processes.start("m1", ["sleep", "30"])
    finally:
        signal.signal(number, handler)
    processes.stop_all()
    assert started[0].poll() == -signal.SIGTERM
