"""Tests how the lab's command line finds the running exercise."""

import re
import subprocess

import pytest

from strongroom.cluster.cli.main import main
from strongroom.lab.machine.layout import Layout
from strongroom.lab.runtime import cleanup, stage
from strongroom.lab.tasks import verdict
from strongroom.lab.tasks.memory import Memory


@pytest.fixture
def running_task(tmp_path, monkeypatch):
    """Simulate a running lab exercise in temporary directories, and yield their layout.

    The `LAB*` environment variables are set as they would be in a student's shell.
    """
    layout = Layout(None, tmp_path / "state", tmp_path / "runtime", 24_400)
    with cleanup.only_lab(layout):
        layout.private.mkdir(parents=True)
        stage.write_environment(layout, "lab")
        Memory("move-it", {}).save(layout)
        script = ["sh", "-c", '. "$0"; env', str(layout.state / "env")]
        exported = subprocess.run(script, capture_output=True, text=True, check=True).stdout
        for name, value in re.findall(r"^(LAB\w*)=(.*)$", exported, re.MULTILINE):
            monkeypatch.setenv(name, value)
        yield layout


def test_check_command_finds_the_running_exercise_through_environment_variables(
    running_task, monkeypatch
):
    checked = []
    monkeypatch.setitem(verdict.WORDS, "check", lambda layout: checked.append(layout) or 1)
    assert main(["lab", "task", "--check"]) == 1
    assert main(["lab", "task", "--check", "--directory", str(running_task.state)]) == 1
    places = [(layout.state, layout.runtime, layout.first_port) for layout in checked]
    assert places == [(running_task.state, running_task.runtime, 24_400)] * 2


@pytest.mark.usefixtures("running_task")
def test_directory_flag_overrides_the_exercise_directory_set_in_the_environment(tmp_path, capsys):
    assert main(["lab", "task", "--hint", "--directory", str(tmp_path / "other")]) == 2
    assert "run `. DIR/env` first" in capsys.readouterr().err
