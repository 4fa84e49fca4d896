"""A rotation that an operator ended under an earlier release is no failure after the upgrade."""

import pytest

from strongroom.cluster.control.rules.responses import is_failing
from strongroom.cluster.manager.storage.upgrading import upgrade_store
from strongroom.cluster.store.records.secrets import RotationRecord, RotationStep


@pytest.mark.parametrize(
    ("error", "fails"),
    [
        ("the secret was rotated or rolled back by hand meanwhile", False),
        ("given up by an operator", False),
        ("an urgent rotation took over before the new version was confirmed", False),
        ("given up by an operator; the third party may still accept the new credential", True),
        ("prepare: the hook failed", True),
    ],
)
async def test_old_error_says_whether_the_rotation_has_failed(lab, error, fails):
    rotation = RotationRecord(
        id="old",
        secret_id="db",
        name="db",
        generator="password",
        previous=1,
        step=RotationStep.FAILED,
        error=error,
        started_at=1.0,
        started_by="ada",
        finished_at=2.0,
    )
    await lab.write(rotation)
    await upgrade_store(lab.store, "m1", lab.clock.now_s())
    assert is_failing(lab.view.rotations["old"].record) is fails
