"""A revocation stays owed until its hook has made it, or another version will."""

import msgspec
import pytest

from strongroom.cluster.control.rules.rotations.revocations import with_revoked
from strongroom.cluster.store.records.secrets import OwedRevocation, RotationSchedule
from tests.harness.components.stores import secret

OWED = (OwedRevocation(1, "present", "a"), OwedRevocation(1, "former", "b"))


@pytest.mark.parametrize(
    ("hook", "remaining"),
    [("present", {("former", "b")}), ("former", {("present", "a"), ("former", "b")})],
)
def test_value_that_is_in_use_again_stays_owed_only_to_a_former_hook(hook, remaining) -> None:
    """The present hook revokes it later, as the version that has the value now."""
    schedule = RotationSchedule(0.0, "password", hook="present")
    before = msgspec.structs.replace(secret("db", 1, 2), schedule=schedule, revocations=OWED)
    after = with_revoked(before, 1, hook, None, ())
    assert {(owed.hook, owed.operation) for owed in after.revocations} == remaining
