"""Version 2 of the store format does not record which passwords await revocation, so managers work
that out once the store is upgraded.
"""

import pytest
from msgspec.structs import replace

from strongroom.cluster.control.rules.conversions.unlisted_revocations import LISTED
from strongroom.cluster.manager.storage.upgrading import upgrade_store
from strongroom.cluster.protocol.api.rotations import ScheduleDraft
from strongroom.cluster.protocol.api.service_specs import ReferenceDraft, ServiceDraft
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.store.steps import Remove, Write
from tests.unit.control.lab import ControlLab
from tests.unit.control.rotation_lab import RotationLab

LEFT = "version 1 is pinned by a service: its credential was not retired"


@pytest.fixture
async def old(lab: ControlLab) -> RotationLab:
    """A cluster whose service `legacy` keeps version 1 of the secret `db`, which has a hook."""
    rotating = RotationLab(lab)
    await rotating.initialise()
    draft = ServiceDraft(name="legacy", references=[ReferenceDraft(source="db", version=1)])
    await lab.services.create(lab.context(), draft)
    return rotating


async def rotate(old: RotationLab) -> None:
    old.control.clock.advance(1)
    await old.start()
    await old.carry_out(7)


async def forget_revocations(old: RotationLab) -> None:
    """Remove what format 2 did not record: the pending and the completed revocations."""
    control = old.control
    versions = tuple(replace(version, revoked=None) for version in old.secret.versions)
    await control.write(replace(old.secret, versions=versions, revocations=()))
    for stored in list(control.view.rotations.values()):
        error = LEFT if stored.record.hook and stored.record.previous == 1 else ""
        await control.write(replace(stored.record, login=None, error=error))
    if (mark := control.view.names.get(LISTED.id)) is not None:
        await control.store.commit(Write((Remove(mark),)))


async def upgrade(old: RotationLab) -> None:
    await upgrade_store(old.control.store, "m1", old.control.clock.now_s())
    await old.control.run_rounds(old.control.duty())


async def unpin(old: RotationLab) -> None:
    await old.control.services.remove(old.control.context(), "legacy")
    await old.carry_out(3)


@pytest.mark.parametrize("rotations", [1, 2])
async def test_password_replaced_before_a_cluster_upgrade_is_revoked_once_no_service_uses_it(
    old: RotationLab, rotations: int
) -> None:
    for _ in range(rotations):
        await rotate(old)
    await forget_revocations(old)
    await upgrade(old)
    assert [(row["version"], row["state"]) for row in old.inspect_rotation()["revocations"]] == [
        (1, "pinned")
    ]
    await old.carry_out(2)
    assert b"first" in old.party.accepted
    await unpin(old)
    assert old.party.accepted == {old.value()}
    assert old.findings() == []
    assert old.rotation.error == ""


async def test_cluster_upgrade_revokes_an_old_password_that_no_service_uses_any_more(
    old: RotationLab,
):
    await rotate(old)
    await forget_revocations(old)
    await unpin(old)
    assert b"first" in old.party.accepted
    await upgrade(old)
    await old.carry_out(2)
    assert old.party.accepted == {old.value()}


async def test_manually_replaced_password_is_revoked_by_the_next_hook_rotation(old: RotationLab):
    typed = SecretBytes(b"by hand")
    await old.control.secrets.rotate(old.control.context(), "db", typed, already_set=True)
    await forget_revocations(old)
    await upgrade(old)
    await unpin(old)
    assert old.party.accepted == {b"first"}
    await rotate(old)
    assert old.party.accepted == {old.value()}


async def test_password_revocation_cancelled_by_an_admin_stays_cancelled(old: RotationLab):
    await rotate(old)
    await forget_revocations(old)
    await upgrade(old)
    await old.scheduled.abandon_revocation(old.control.context(), "db", 1)
    await upgrade(old)  # as at the next start
    await old.carry_out(2)
    assert old.inspect_rotation()["revocations"] == []


async def test_newly_added_rotation_hook_need_not_revoke_earlier_versions(old: RotationLab) -> None:
    await old.scheduled.set_schedule(old.control.context(), "db", ScheduleDraft(hook=""))
    await rotate(old)
    await forget_revocations(old)
    await upgrade(old)
    await old.scheduled.set_schedule(old.control.context(), "db", ScheduleDraft(hook="party"))
    await old.carry_out(2)
    assert old.inspect_rotation()["revocations"] == []
