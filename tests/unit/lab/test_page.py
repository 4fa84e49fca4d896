"""The lab shows the address of its page, and never an error in its place."""

import io
import sys
from types import SimpleNamespace

import pytest

from strongroom.lab import page
from strongroom.lab.layout import Layout
from strongroom.lab.narrator import Narrator
from strongroom.lab.processes import Processes
from strongroom.lab.stage import Lab

ADDRESS = "http://name.localhost:8000/enter/1"


@pytest.mark.parametrize(
    ("program", "expected"),
    [
        (f"import signal; print({ADDRESS!r}, flush=True); signal.pause()", f"machine: {ADDRESS}"),
        ("raise SystemExit('port is in use')", "There is no live picture: port is in use"),
        ("", "There is no live picture: ui exited"),
    ],
)
def test_only_an_address_is_shown_as_one(tmp_path, monkeypatch, program, expected) -> None:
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
