"""A revocation stays pending until its hook runs, or a version with the same value takes over."""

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
def test_reused_value_keeps_a_pending_revocation_only_for_a_former_hook(hook, remaining) -> None:
    """The current hook revokes the value later, together with the version that has it now."""
    schedule = RotationSchedule(0.0, "password", hook="present")
    before = msgspec.structs.replace(
        build_secret_record("db", 1, 2), schedule=schedule, revocations=OWED
    )
    after = with_revoked(before, 1, hook, None, ())
    assert {(owed.hook, owed.operation) for owed in after.revocations} == remaining
