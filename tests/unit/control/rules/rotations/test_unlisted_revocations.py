"""What a store of format 2 owed is revoked after its upgrade."""

from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path

import pytest

from strongroom.cluster.protocol.api.rotations import ScheduleDraft
from strongroom.cluster.protocol.api.service_specs import ReferenceDraft, ServiceDraft
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.seal.keyring import FORMAT_2, FORMAT_3
from tests.harness.components.stores import sqlite_lab
from tests.unit.control.lab import ControlLab
from tests.unit.control.rotation_lab import RotationLab


@pytest.fixture
async def old(tmp_path: Path, seed: int) -> AsyncIterator[RotationLab]:
    """A store of format 2, in which service `legacy` pins version 1."""
    async with sqlite_lab(tmp_path, seed, FORMAT_2) as stores:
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
    """Change the format alone, as `upgrade finish` of any release does."""
    store, placement = old.control.store, old.control.duty()
    await old.control.settle(placement)
    await store.replace_keyring(replace(store.keyring, format=FORMAT_3))
    await old.control.settle(placement)


async def unpin(old: RotationLab) -> None:
    await old.control.services.remove(old.control.context(), "legacy")
    await old.carry_out(3)


@pytest.mark.parametrize("rotations", [1, 2])
async def test_pinned_password_is_revoked_with_its_pin(old: RotationLab, rotations: int) -> None:
    for _ in range(rotations):
        await rotate(old)
    await upgrade(old)
    assert [(one["version"], one["state"]) for one in old.shown()["revocations"]] == [(1, "pinned")]
    await old.carry_out(2)
    assert b"first" in old.party.accepted
    await unpin(old)
    assert old.party.accepted == {old.value()}
    assert old.findings() == []
    assert old.rotation.error == ""


async def test_password_whose_pin_is_gone_already_is_revoked(old: RotationLab) -> None:
    await rotate(old)
    await unpin(old)
    assert b"first" in old.party.accepted
    await upgrade(old)
    await old.carry_out(2)
    assert old.party.accepted == {old.value()}


async def test_password_replaced_by_hand_waits_for_a_confirmed_successor(old: RotationLab) -> None:
    await old.control.secrets.rotate(old.control.context(), "db", SecretBytes(b"by hand"))
    await upgrade(old)
    await unpin(old)
    assert old.party.accepted == {b"first"}
    await rotate(old)
    assert old.party.accepted == {old.value()}


async def test_abandoned_revocation_is_not_listed_again(old: RotationLab) -> None:
    await rotate(old)
    await upgrade(old)
    await old.scheduled.abandon_revocation(old.control.context(), "db", 1)
    await old.carry_out(2)
    assert old.shown()["revocations"] == []


async def test_first_hook_owes_no_version_from_before_it(old: RotationLab) -> None:
    await old.scheduled.set_schedule(old.control.context(), "db", ScheduleDraft(hook=""))
    await rotate(old)
    await upgrade(old)
    await old.scheduled.set_schedule(old.control.context(), "db", ScheduleDraft(hook="party"))
    await old.carry_out(2)
    assert old.shown()["revocations"] == []
