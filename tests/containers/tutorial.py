"""docs/tutorial/compose.md, typed word for word by the small cluster's reader."""

import re

from tests.containers.example import HOME, LAB, ROOT, enter, ok
from tests.e2e.how_to_pages import commands_of

PAGE = "../tutorial/compose"
LAB_KEY = ROOT / HOME.lstrip("/") / "strongroom-lab.key"


def follow_section(section: str) -> str:
    """Type a section; return what it prints."""
    return ok("\n".join(commands_of(f"{PAGE}#{section}")), directory=LAB)


def follow_page() -> None:
    """Type every command, and check what the page says of it."""
    said: dict[str, str] = {}
    for command in commands_of(PAGE):
        done = enter(command, directory=LAB)
        said[command] = done.stdout
        attack = "attacker.py" in command
        assert done.returncode == (1 if attack else 0), f"{command}\n{done.stdout}{done.stderr}"
        if "--admin-socket" in command:  # after the full stop, the manager has no key to give
            (save,) = (one for one in said if "/run/unlock/key" in one)
            assert enter(save, directory=LAB).returncode != 0
            assert (LAB_KEY.stat().st_mode & 0o777, LAB_KEY.read_text()[:7]) == (0o600, "SRUNLK-")
        assert done.stdout.startswith("kept out") or not attack, command
    statuses = [text for command, text in said.items() if command.endswith("strongroom status")]
    assert len(re.findall(r"^m[123] +ready", statuses[-1], re.MULTILINE)) == 3
    (locked,) = (text for command, text in said.items() if "--admin-socket" in command)
    assert "the manager is locked" in locked
    assert not LAB_KEY.exists()
