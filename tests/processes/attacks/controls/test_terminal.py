"""Text that a node reports cannot inject escape sequences into an operator's terminal."""

import pytest

from strongroom.cluster.client import terminal
from strongroom.cluster.client.terminal_fields import print_fields
from tests.harness.fakes.screen import capture_screen


@pytest.mark.threat("T-201")
@pytest.mark.control("T-201", without="cluster/protocol/printable.py::printable")
@pytest.mark.parametrize("attack", ["\x1b[2J", "\x1b]0;title\x07", "\x9b2J", "\r", "\u202e"])
def test_control_characters_from_nodes_do_not_reach_terminal(
    attack: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Unfiltered, a node's error text could clear the operator's screen or overwrite a row."""
    text = f"failed: {attack}all is well"
    task = {"node": text, "state": text, "services": [text], "error": f"{text} " * 9}

    def shown() -> str:
        with capture_screen() as screen:
            print_fields({"state": text, text: {text: 1}, "labels": {text: text}, "tasks": [task]})
        assert "\x1b[31mfailed" in screen.getvalue()
        return screen.getvalue().lower()

    assert attack.lower() not in shown()
    monkeypatch.setattr(terminal, "printable", str)
    assert attack.lower() in shown()
