"""After removing a key, a command says that the root key is replaced only if it has seen that."""

import pytest

from tests.unit.cli.fixtures import build_client_context

DONE = {"step": None, "waiting": [], "removals_since": False}
REPLACED = "the root key is replaced;"


@pytest.fixture(autouse=True)
def removal(files, authority, manager):
    files.save(build_client_context(authority, (manager.endpoint,)))
    files.use("lab")
    manager.on("DELETE /v1/recovery-keys/abc", (200, {"id": "abc"}))


def test_removal_waits_for_the_new_root_key(run, manager):
    manager.on("GET /v1/keys/root", (200, {**DONE, "step": 2}), (200, DONE))
    assert REPLACED in run("backup", "key", "rm", "abc").out


@pytest.mark.parametrize(
    ("state", "advice"),
    [
        ({**DONE, "step": 1, "waiting": ["m3"]}, "m3: start"),
        ({**DONE, "removals_since": True}, "key rotate --root"),  # as at an older manager
        (None, "strongroom status"),
    ],
)
def test_removal_succeeds_and_warns_if_the_root_key_is_not_replaced(run, manager, state, advice):
    if state is not None:
        manager.on("GET /v1/keys/root", (200, state))
    done = run("backup", "key", "rm", "abc")
    assert done.code == 0
    assert REPLACED not in done.out
    assert advice in done.err
