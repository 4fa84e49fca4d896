"""Unlock keys have names, one at least stays, and everybody sees which managers they open."""

from collections.abc import AsyncIterator
from pathlib import Path

import msgspec
import pytest

from strongroom.cluster.control.operations.keys import UnlockKeys
from strongroom.cluster.control.policy import Principal, Role
from strongroom.cluster.control.requests import RequestContext
from strongroom.cluster.protocol.api.keys import UnlockKeyDraft
from strongroom.cluster.protocol.errors import (
    AlreadyExists,
    Conflict,
    InvalidName,
    InvalidRequest,
    NotFound,
    PermissionDenied,
    Unavailable,
)
from strongroom.cluster.seal.unlock import MOST_KEYS, UnlockKey
from strongroom.cluster.store.records.cluster import CLUSTER_ID, ManagerRecord, ManagerState
from strongroom.cluster.store.steps import Create, Replace, Write
from tests.harness.fakes.clock import ManualClock
from tests.servers.manager.founded import Founded, founded_cluster
from tests.unit.backup.lab import ADA, operator


@pytest.fixture
async def founded(tmp_path: Path, seed: int) -> AsyncIterator[Founded]:
    async with founded_cluster(tmp_path, ManualClock(), seed) as founded:
        yield founded


def asked(founded: Founded, by: Principal = ADA) -> RequestContext:
    return RequestContext(by, founded.entropy.id(), "digest")


def names(keys: UnlockKeys) -> list[object]:
    return [row["name"] for row in keys.list(ADA)["unlock_keys"]]  # type: ignore[index, union-attr]


async def test_keys_are_added_replaced_and_removed(founded: Founded) -> None:
    keys = UnlockKeys(founded.cases.requests)
    first, second = (UnlockKey.generate(founded.entropy) for _ in range(2))
    one, two = first.for_cluster(), second.for_cluster()
    assert names(keys) == ["first"]
    answer = await keys.add(asked(founded), "bob", one)
    assert answer.status == 201
    assert answer.body["id"] == first.half.id
    with pytest.raises(AlreadyExists, match="key unlock rotate bob"):
        await keys.add(asked(founded), "bob", two)
    with pytest.raises(AlreadyExists, match="this unlock key already"):
        await keys.add(asked(founded), "eve", one)
    assert keys.verify(ADA, one)["valid"] is True
    await keys.rotate(asked(founded), "bob", two)
    assert keys.verify(ADA, one)["valid"] is False
    verdict = keys.verify(ADA, two)
    assert verdict == {"id": second.half.id, "name": "bob", "valid": True, "opens": []}
    await keys.remove(asked(founded), "first")
    assert names(keys) == ["bob"]
    with pytest.raises(Conflict, match="the last unlock key"):
        await keys.remove(asked(founded), "bob")
    for change in (keys.remove(asked(founded), "eve"), keys.rotate(asked(founded), "eve", one)):
        with pytest.raises(NotFound):
            await change


async def test_a_key_is_not_known_by_its_id_alone(founded: Founded) -> None:
    keys = UnlockKeys(founded.cases.requests)
    half = UnlockKeyDraft(public_key=founded.unlock_key.half.public_key, verifier=bytes(32))
    assert keys.verify(ADA, half)["valid"] is False


async def test_removed_key_is_listed_while_it_opens_a_manager(founded: Founded) -> None:
    keys = UnlockKeys(founded.cases.requests)
    first = founded.unlock_key.half.id
    away = ManagerRecord(
        id="m3",
        name="m3",
        state=ManagerState.ACTIVE,
        api_address="",
        join_address="",
        joined_at=0.0,
        unlock_keys={first: "first"},
    )
    await founded.store.commit(Write((Create(away),)))
    await keys.add(asked(founded), "bob", UnlockKey.generate(founded.entropy).for_cluster())
    await keys.remove(asked(founded), "first")
    found = keys.list(ADA)
    rows = {row["name"]: row for row in found["unlock_keys"]}  # type: ignore[index, union-attr]
    assert (rows["first"]["opens"], rows["first"]["removed"]) == (["m3"], True)  # type: ignore[index, call-overload]
    assert found["waiting"] == ["m1", "m3"]
    assert keys.verify(ADA, founded.unlock_key.for_cluster())["opens"] == ["m3"]


async def test_only_admins_change_keys(founded: Founded) -> None:
    keys = UnlockKeys(founded.cases.requests)
    half = UnlockKey.generate(founded.entropy).for_cluster()
    for role in (Role.DEPLOYER, Role.AUDITOR, Role.BACKUP, Role.LOCAL_ROOT):
        other = operator("eve", role)
        for change in (
            keys.add(asked(founded, other), "eve", half),
            keys.rotate(asked(founded, other), "first", half),
            keys.remove(asked(founded, other), "first"),
        ):
            with pytest.raises(PermissionDenied):
                await change
    with pytest.raises(PermissionDenied):
        keys.list(operator("eve", Role.DEPLOYER))


async def test_what_cannot_be_a_key_is_refused(founded: Founded) -> None:
    keys = UnlockKeys(founded.cases.requests)
    good = UnlockKey.generate(founded.entropy).for_cluster()
    with pytest.raises(InvalidName):
        await keys.add(asked(founded), "../bob", good)
    for half in (
        UnlockKeyDraft(public_key=bytes(32), verifier=good.verifier),
        UnlockKeyDraft(public_key=b"short", verifier=good.verifier),
        UnlockKeyDraft(public_key=good.public_key, verifier=b"short"),
    ):
        with pytest.raises(InvalidRequest):
            await keys.rotate(asked(founded), "first", half)
    for number in range(MOST_KEYS - 1):
        half = UnlockKey.generate(founded.entropy).for_cluster()
        await keys.add(asked(founded), f"key-{number}", half)
    with pytest.raises(Conflict, match="at most"):
        await keys.add(asked(founded), "one-more", good)


async def test_no_change_before_the_present_key_is_recorded(founded: Founded) -> None:
    """Or the cluster would lose the only key that opens its seal files."""
    stored = founded.store.view.cluster.rows[CLUSTER_ID]
    empty = msgspec.structs.replace(stored.record, unlock_keys=())
    await founded.store.commit(Write((Replace(stored, empty),)))
    half = UnlockKey.generate(founded.entropy).for_cluster()
    with pytest.raises(Unavailable):
        await UnlockKeys(founded.cases.requests).add(asked(founded), "bob", half)
