"""mypy rejects clients and handlers that do not match the API's declarations."""

import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).parents[2]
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
BINDINGS = """\
from strongroom.cluster.api.router import Router
from strongroom.cluster.control.operations.projects import Projects
from strongroom.cluster.control.operations.teams import Teams
from strongroom.cluster.protocol.api import teams as api

def bind(router: Router, teams: Teams, projects: Projects) -> None:
    router.read(api.list_teams)(teams.list)
    router.write(api.update_team)(teams.update)
    router.read(api.list_teams)(projects.list)  # refused: another response
    router.write(api.update_team)(projects.update)  # refused: another body
    router.write(api.remove_team)(projects.remove)  # refused: a parameter is missing
    router.write(api.list_teams)(teams.list)  # refused: another caller
    router.anonymous(api.list_teams)(teams.list)  # refused: no caller
"""


def check_refusals(program: str, tmp_path: Path, cache: Path) -> None:
    (tmp_path / "program.py").write_text(program)
    command = [sys.executable, "-m", "mypy", "--cache-dir", cache, tmp_path / "program.py"]
    output = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False).stdout
    refused = {int(line.split(":")[1]) for line in output.splitlines() if ": error:" in line}
    lines = enumerate(program.splitlines(), 1)
    assert refused == {number for number, line in lines if "# refused" in line}, output


def test_mypy_rejects_each_use_of_an_undeclared_api_field(tmp_path: Path) -> None:
    check_refusals(PROGRAM, tmp_path, cache=tmp_path)


def test_mypy_rejects_a_handler_that_differs_from_its_api_declaration(tmp_path: Path) -> None:
    # Without the cache of `make type`, mypy would read FastAPI and much of the manager again.
    check_refusals(BINDINGS, tmp_path, cache=ROOT / ".mypy_cache")
