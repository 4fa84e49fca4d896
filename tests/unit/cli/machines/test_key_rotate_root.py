"""`strongroom key rotate --root` shows the progress of a root key rotation that has already
started.
"""

import pytest

from strongroom.cluster.client.context_files import ContextFiles
from tests.harness.components.authority import ClusterAuthority
from tests.unit.cli.canned import Canned
from tests.unit.cli.fixtures import Run, build_client_context

AT = "2026-01-01T00:00:00.000Z"
DONE = {"replaced_at": AT, "step": None, "steps": 3, "waiting": []}
DONE |= {"unlock_keys": [], "recovery_keys": []}
COMMAND = ("key", "rotate", "--root")


@pytest.fixture(autouse=True)
def current_context(files: ContextFiles, authority: ClusterAuthority, manager: Canned) -> None:
    files.save(build_client_context(authority, (manager.endpoint,)))
    files.use("lab")


def test_root_key_rotation_prints_its_steps_and_the_managers_it_waits_for(
    run: Run, manager: Canned
) -> None:
    manager.on("POST /v1/keys/root/rotate", (200, {**DONE, "started": False, "step": 1}))
    manager.on(
        "GET /v1/keys/root",
        *[(200, {**DONE, "step": 1, "waiting": ["m2", "m3"]})] * 2,
        (200, {**DONE, "step": 3}),
        (200, DONE),
    )
    done = run(*COMMAND)
    assert done.code == 0
    assert "it is being replaced already" in done.out
    assert "step 1 of 3: every manager gets the new root key" in done.out
    assert "step 2 of 3: every record is sealed again" in done.out
    assert "the root key is replaced" in done.out
    assert "waiting for m2, m3: start and unlock them, or remove them" in done.err
