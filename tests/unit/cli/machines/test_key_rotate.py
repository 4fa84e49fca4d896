"""`strongroom key rotate` rotates the store's encryption keys once, and shows its progress."""

import pytest

from strongroom.cluster.cli.machines import key
from strongroom.cluster.client import connection
from strongroom.cluster.client.context_files import Context
from tests.unit.cli.canned import Canned
from tests.unit.cli.fixtures import Run


def build_progress(number: int) -> tuple[int, object]:
    return 200, {"epoch": 2, "left": number}


def test_key_rotate_starts_only_one_rotation_even_if_requests_are_retried(
    run: Run, manager: Canned, context: Context, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(key, "LOG_EVERY_S", 0.0)
    manager.on("POST /v1/keys/epochs", (200, None), build_progress(9))
    manager.on("POST /v1/keys/reseal", build_progress(5), (200, None), build_progress(0))
    done = run("key", "rotate")
    assert done.code == 0
    assert done.out == "the store has encryption key 2; 9 records encrypted again\n"
    assert "key epoch 2: 4 of 9 records sealed again" in done.err
    starts = [request for request in manager.requests if request.path == "/v1/keys/epochs"]
    assert len({request.headers[connection.REQUEST_ID_HEADER] for request in starts}) == 1


def test_failed_key_rotate_says_that_old_keys_are_still_in_use(
    run: Run, manager: Canned, context: Context
) -> None:
    manager.on("POST /v1/keys/epochs", build_progress(9))
    manager.on("POST /v1/keys/reseal", (409, {"code": "conflict", "message": "no"}))
    done = run("key", "rotate")
    assert done.code == 1
    assert done.out == ""
    assert "old keys are in use; run the command again" in done.err


def test_key_rotate_works_on_the_admin_socket(run: Run, admin: Canned) -> None:
    admin.on("POST /v1/keys/epochs", build_progress(9))
    admin.on("POST /v1/keys/reseal", build_progress(0))
    done = run("key", "rotate", "--admin-socket", admin.endpoint)
    assert done.out == "the store has encryption key 2; 9 records encrypted again\n"
