"""mypy finds a renamed field in every way that a client or a handler can name it."""

import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).parents[3]
PROGRAM = """\
from strongroom.cluster.protocol.api import teams

def use(removed: teams.RemovedTeam, field: str) -> teams.RemovedTeam:
    removed["name"], removed.get("signing_policies")
    teams.update_team("a", body=teams.TeamUpdate(keep_services=True))
    removed["old"]  # refused
    removed.get("old")  # refused
    removed.get(field)  # refused
    removed.get("name").upper()  # refused: an older manager may not send it
    teams.TeamUpdate(old=True)  # refused
    teams.TeamUpdate().old  # refused
    teams.remove_team("a", old=True)  # refused
    return {"name": "a", "old": 1}  # refused
"""


def test_each_use_of_an_undeclared_field_is_refused(tmp_path: Path) -> None:
    (tmp_path / "program.py").write_text(PROGRAM)
    command = [sys.executable, "-m", "mypy", "--cache-dir", tmp_path, tmp_path / "program.py"]
    output = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False).stdout
    refused = {int(line.split(":")[1]) for line in output.splitlines() if ": error:" in line}
    lines = enumerate(PROGRAM.splitlines(), 1)
    assert refused == {number for number, line in lines if "# refused" in line}, output
