"""Tests how the lab starts the web UI and opens it in a browser."""

import io
import os
import pwd
import sys
from pathlib import Path
from tempfile import TemporaryDirectory
from types import SimpleNamespace

import pytest

from strongroom.lab.machine.layout import Layout
from strongroom.lab.machine.processes import Processes
from strongroom.lab.runtime import page
from strongroom.lab.runtime.stage import Lab
from strongroom.lab.terminal.narrator import Narrator

ADDRESS = "http://name.localhost:8000/enter/1"


@pytest.mark.parametrize(
    ("program", "expected"),
    [
        (f"import signal; print({ADDRESS!r}, flush=True); signal.pause()", f"machine: {ADDRESS}"),
        ("raise SystemExit('port is in use')", "There is no live picture: port is in use"),
        ("", "There is no live picture: ui exited"),
    ],
)
def test_lab_prints_the_ui_address_or_why_the_ui_failed(
    tmp_path, monkeypatch, program, expected
) -> None:
    layout = Layout(None, tmp_path / "state", tmp_path / "run", 0)
    for directory in (layout.config / "strongroom", layout.logs, layout.process_files):
        directory.mkdir(parents=True, exist_ok=True)
    monkeypatch.setattr(page, "COMMAND", (sys.executable, "-ISc", program))
    monkeypatch.setattr(page, "sits_at_a_desktop", lambda: False)
    out = io.StringIO()
    lab = Lab(layout, SimpleNamespace(), Narrator(out), SimpleNamespace(), Processes(layout, {}))
    try:
        page.show(lab)
    finally:
        lab.processes.stop_all()
    assert expected in " ".join(out.getvalue().split())


@pytest.mark.needs_root
def test_browser_opened_under_sudo_runs_as_the_invoking_user(monkeypatch) -> None:
    nobody = pwd.getpwnam("nobody")
    with TemporaryDirectory() as name:
        directory = Path(name)
        directory.chmod(0o777)
        opener, opened = directory / "xdg-open", directory / "opened"
        opener.write_text(f'#!/bin/sh\necho "$(id -u) $HOME $1" > {opened}\n')
        opener.chmod(0o755)
        monkeypatch.setenv("PATH", f"{directory}:{os.environ['PATH']}")
        monkeypatch.setenv("SUDO_UID", str(nobody.pw_uid))
        page.open_browser(ADDRESS).wait()
        assert opened.read_text().split() == [str(nobody.pw_uid), nobody.pw_dir, ADDRESS]
