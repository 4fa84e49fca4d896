"""`strongroom ca`: the authorities, and the progress of a replacement."""

import pytest

from tests.unit.cli.canned import Canned, Reply
from tests.unit.cli.conftest import Run

NEW = "workload-2"
WAITING = [
    {"kind": "node", "name": "n1", "services": ["blue", "red"]},
    {"kind": "operator", "name": "ada"},
]


def authorities(step: int | None, waiting: object = ()) -> Reply:
    """Return the list while the new authority replaces the old one."""
    new = {
        "id": NEW, "role": "workload", "signs": step != 1, "expires_at": "2036-01-01T00:00:00.000Z",
        "step": step, "steps": 3, "step_ends_at": "2026-01-01T10:00:00.000Z", "waiting": waiting,
    }  # fmt: skip
    root = {"id": "root-1", "role": "root", "signs": True, "expires_at": "2046", "step": None}
    return 200, {"authorities": [root, new]}


@pytest.mark.usefixtures("context")
def test_list_names_the_nodes_that_a_step_waits_for(run: Run, manager: Canned) -> None:
    manager.on("GET /v1/authorities", authorities(2, WAITING))
    lines = run("ca", "ls").out.splitlines()
    assert lines[0].split("  ")[0] == "ROLE"
    assert "2 of 3" in lines[2]
    assert lines[2].endswith("node n1 (blue,red), operator ada")


@pytest.mark.usefixtures("context")
def test_rotation_is_followed_to_its_end(run: Run, manager: Canned) -> None:
    """A manager that cannot answer for a while does not end the wait."""
    started = {"id": NEW, "role": "workload", "started": True}
    manager.on("POST /v1/authorities/workload/rotate", (200, started))
    away = 503, {"code": "no_quorum", "message": "no majority", "retryable": True}
    manager.on(
        "GET /v1/authorities", authorities(1, WAITING), away, authorities(3), authorities(None)
    )
    said = run("ca", "rotate", "workload")
    assert said.code == 0
    first, second, last = said.out.splitlines()
    assert first == "step 1 of 3: services learn to trust the new authority"
    assert second == "step 3 of 3: services stop trusting the old authority"
    assert "the new workload authority alone is trusted" in last


@pytest.mark.usefixtures("context")
def test_rotation_need_not_be_followed(run: Run, manager: Canned) -> None:
    answer = {"id": NEW, "role": "workload", "started": False}
    manager.on("POST /v1/authorities/workload/rotate", (200, answer))
    assert run("ca", "rotate", "workload", "--detach", "-q").out == f"{NEW}\n"
    assert len(manager.asked) == 1
    assert run("ca", "rotate", "engine").code == 2
