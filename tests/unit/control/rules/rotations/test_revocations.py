"""A password's revocation stays pending until a hook performs it, or until a newer version reuses
the password.
"""

import msgspec
import pytest

from strongroom.cluster.control.rules.rotations.revocations import with_revoked
from strongroom.cluster.store.records.secrets import OwedRevocation, RotationSchedule
from tests.harness.components.stores import build_secret_record

OWED = (OwedRevocation(1, "present", "a"), OwedRevocation(1, "former", "b"))


@pytest.mark.parametrize(
    ("hook", "remaining"),
    [("present", {("former", "b")}), ("former", {("present", "a"), ("former", "b")})],
)
def test_reused_password_must_still_be_revoked_by_a_rotation_hook_that_was_replaced(
    hook, remaining
):
    """An old password must not be revoked while a newer version of the secret reuses it. The
    secret's current hook can forget the revocation, because it will revoke the password when that
    newer version is replaced. A hook that the secret no longer uses gets no such second chance, so
    the cluster must remember that it still has to revoke the password.
    """
    schedule = RotationSchedule(0.0, "password", hook="present")
    before = msgspec.structs.replace(
        build_secret_record("db", 1, 2), schedule=schedule, revocations=OWED
    )
    after = with_revoked(before, 1, hook, None, ())
    assert {(owed.hook, owed.operation) for owed in after.revocations} == remaining
