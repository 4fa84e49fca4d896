"""Version 2 of the store format does not record which passwords await revocation, so managers work
that out once the store is upgraded.
"""

from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path

import pytest

from strongroom.cluster.protocol.api.rotations import ScheduleDraft
from strongroom.cluster.protocol.api.service_specs import ReferenceDraft, ServiceDraft
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.seal.keyring import FORMAT_2, FORMAT_3
from tests.harness.components.stores import open_sqlite_store
from tests.unit.control.lab import ControlLab
from tests.unit.control.rotation_lab import RotationLab


@pytest.fixture
async def old(tmp_path: Path, seed: int) -> AsyncIterator[RotationLab]:
    """A test cluster whose store still has format version 2. Its service `legacy` is configured to
    keep using version 1 of the secret `db`, even after rotations.
    """
    async with open_sqlite_store(tmp_path, seed, FORMAT_2) as stores:
        lab = ControlLab(stores, await stores.open("m1"))
        await lab.initialise()
        rotating = RotationLab(lab)
        await rotating.initialise()
        draft = ServiceDraft(name="legacy", references=[ReferenceDraft(source="db", version=1)])
        await lab.services.create(lab.context(), draft)
        yield rotating


async def rotate(old: RotationLab) -> None:
    old.control.clock.advance(1)
    await old.start()
    await old.carry_out(7)


async def upgrade(old: RotationLab) -> None:
    """Upgrade the test cluster's store from format version 2 to 3. Like `strongroom upgrade
    finish`, this changes only the format number, and converts no records.
    """
    store, placement = old.control.store, old.control.duty()
    await old.control.run_rounds(placement)
    await store.replace_keyring(replace(store.keyring, format=FORMAT_3))
    await old.control.run_rounds(placement)


async def unpin(old: RotationLab) -> None:
    await old.control.services.remove(old.control.context(), "legacy")
    await old.carry_out(3)


@pytest.mark.parametrize("rotations", [1, 2])
async def test_password_replaced_before_a_cluster_upgrade_is_revoked_once_no_service_uses_it(
    old: RotationLab, rotations: int
) -> None:
    for _ in range(rotations):
        await rotate(old)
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
    await unpin(old)
    assert b"first" in old.party.accepted
    await upgrade(old)
    await old.carry_out(2)
    assert old.party.accepted == {old.value()}


async def test_manually_replaced_password_is_revoked_by_the_next_hook_rotation(old: RotationLab):
    await old.control.secrets.rotate(old.control.context(), "db", SecretBytes(b"by hand"))
    await upgrade(old)
    await unpin(old)
    assert old.party.accepted == {b"first"}
    await rotate(old)
    assert old.party.accepted == {old.value()}


async def test_password_revocation_cancelled_by_an_admin_stays_cancelled(old: RotationLab):
    await rotate(old)
    await upgrade(old)
    await old.scheduled.abandon_revocation(old.control.context(), "db", 1)
    await old.carry_out(2)
    assert old.inspect_rotation()["revocations"] == []


async def test_newly_added_rotation_hook_need_not_revoke_earlier_versions(old: RotationLab) -> None:
    await old.scheduled.set_schedule(old.control.context(), "db", ScheduleDraft(hook=""))
    await rotate(old)
    await upgrade(old)
    await old.scheduled.set_schedule(old.control.context(), "db", ScheduleDraft(hook="party"))
    await old.carry_out(2)
    assert old.inspect_rotation()["revocations"] == []
