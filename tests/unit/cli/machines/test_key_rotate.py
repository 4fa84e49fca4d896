"""`strongroom key rotate` starts one epoch, shows its progress, and works with older managers."""

import pytest

from strongroom.cluster.cli.machines import key
from strongroom.cluster.client import connection
from strongroom.cluster.client.context_files import Context
from tests.unit.cli.canned import Canned
from tests.unit.cli.fixtures import Run

OLDER = 404, {"code": "not_found", "message": "there is no such path; see /openapi.json"}


def left(number: int) -> tuple[int, object]:
    return 200, {"epoch": 2, "left": number}


def test_lost_responses_start_no_second_epoch_and_a_log_gets_the_progress(
    run: Run, manager: Canned, context: Context, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(key, "LOG_EVERY_S", 0.0)
    manager.on("POST /v1/keys/epochs", (200, None), left(9))
    manager.on("POST /v1/keys/reseal", left(5), (200, None), left(0))
    done = run("key", "rotate")
    assert done.code == 0
    assert done.out == "key epoch 2; 9 records sealed again\n"
    assert "key epoch 2: 4 of 9 records sealed again" in done.err
    starts = [one for one in manager.asked if one.path == "/v1/keys/epochs"]
    assert len({one.headers[connection.REQUEST_ID_HEADER] for one in starts}) == 1


def test_failure_says_that_the_rotation_is_unfinished(
    run: Run, manager: Canned, context: Context
) -> None:
    manager.on("POST /v1/keys/epochs", left(9))
    manager.on("POST /v1/keys/reseal", (409, {"code": "conflict", "message": "no"}))
    done = run("key", "rotate")
    assert done.code == 1
    assert done.out == ""
    assert "old keys are in use; run the command again" in done.err


@pytest.mark.parametrize("start", [OLDER, left(9)])
def test_older_manager_does_it_in_one_request(
    run: Run, manager: Canned, context: Context, start: tuple[int, object]
) -> None:
    manager.on("POST /v1/keys/epochs", start)
    manager.on("POST /v1/keys/reseal", OLDER)
    manager.on("POST /v1/keys/rotate", (200, {"epoch": 3, "resealed": 9}))
    assert run("key", "rotate").out == "key epoch 3; 9 records sealed again\n"


def test_older_manager_does_it_on_its_admin_socket(run: Run, admin: Canned) -> None:
    admin.on("POST /v1/keys/epochs", OLDER)
    admin.on("POST /v1/keys/rotate", (200, {"epoch": 2, "resealed": 9}))
    done = run("key", "rotate", "--admin-socket", admin.endpoint)
    assert done.out == "key epoch 2; 9 records sealed again\n"
