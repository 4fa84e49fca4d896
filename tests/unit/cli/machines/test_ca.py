"""`strongroom ca rotate` while a manager is unavailable, or the command is interrupted."""

import pytest

from tests.unit.cli.canned import Canned, Reply
from tests.unit.cli.fixtures import Run

NEW = "workload-2"
WAITING = [
    {"kind": "node", "name": "n1", "services": ["blue", "red"]},
    {"kind": "operator", "name": "ada"},
]


def build_authority_list(step: int | None, waiting: object = ()) -> Reply:
    """Return a canned response to `GET /v1/authorities` that shows a CA rotation at step number
    `step` of 3. `waiting` lists the cluster members that still have to renew their certificates.
    """
    new = {
        "id": NEW, "role": "workload", "signs": step != 1, "expires_at": "2036-01-01T00:00:00.000Z",
        "step": step, "steps": 3, "step_ends_at": "2026-01-01T10:00:00.000Z", "waiting": waiting,
    }  # fmt: skip
    root = {"id": "root-1", "role": "root", "signs": True, "expires_at": "2046", "step": None}
    return 200, {"authorities": [root, new]}


@pytest.mark.usefixtures("context")
def test_ca_rotate_prints_each_step_and_waits_through_an_outage(run: Run, manager: Canned) -> None:
    started = {"id": NEW, "role": "workload", "started": True}
    manager.on("POST /v1/authorities/workload/rotate", (200, started))
    away = 503, {"code": "no_quorum", "message": "no majority", "retryable": True}
    manager.on(
        "GET /v1/authorities",
        build_authority_list(1, WAITING),
        away,
        build_authority_list(3),
        build_authority_list(None),
    )
    done = run("ca", "rotate", "workload")
    assert done.code == 0
    first, second, last = done.out.splitlines()
    assert first == "step 1 of 3: services learn to trust the new authority"
    assert second == "step 3 of 3: services stop trusting the old authority"
    assert "the new workload authority alone is trusted" in last


@pytest.mark.usefixtures("context")
@pytest.mark.parametrize("role", ["control", "workload"])
@pytest.mark.parametrize(("flags", "code"), [(("--detach",), 0), ((), 130)])
def test_interrupted_ca_rotate_suggests_running_again_only_for_the_control_plane_ca(
    run, manager, monkeypatch, role, flags, code
):
    def press_ctrl_c(_seconds):
        raise KeyboardInterrupt

    monkeypatch.setattr("time.sleep", press_ctrl_c)
    started = {"id": NEW, "role": role, "started": True}
    manager.on(f"POST /v1/authorities/{role}/rotate", (200, started))
    manager.on("GET /v1/authorities", build_authority_list(1))
    done = run("ca", "rotate", role, *flags)
    assert done.code == code
    assert ("run this command again" in done.err) == (role == "control")


@pytest.mark.usefixtures("context")
def test_repeated_request_to_rotate_the_root_ca_waits_for_the_running_rotation(
    run: Run, manager: Canned
) -> None:
    unfinished = build_authority_list(3)
    unfinished[1]["authorities"][0]["waits_for_intermediates"] = True
    manager.on("GET /v1/authorities", *[unfinished] * 4, build_authority_list(None))
    done = run("ca", "rotate", "root")
    assert done.code == 0
    assert "step 3 of 3" in done.out
    assert {request.method for request in manager.requests} == {"GET"}
