"""Tests how unlock keys are added, replaced, removed, listed and verified."""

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
from strongroom.cluster.protocol.key_checks import MOST_KEYS
from strongroom.cluster.seal.unlock import UnlockKey
from strongroom.cluster.store.records.cluster import CLUSTER_ID, ManagerRecord, ManagerState
from strongroom.cluster.store.steps import Create, Replace, Write
from tests.harness.fakes.clock import ManualClock
from tests.servers.manager.initialised_cluster import InitialisedCluster, initialise_cluster
from tests.unit.backup.lab import ADA, build_operator


@pytest.fixture
async def cluster(tmp_path: Path, seed: int) -> AsyncIterator[InitialisedCluster]:
    async with initialise_cluster(tmp_path, ManualClock(), seed) as cluster:
        yield cluster


def build_context(cluster: InitialisedCluster, by: Principal = ADA) -> RequestContext:
    return RequestContext(by, cluster.entropy.id(), "digest")


def list_key_names(keys: UnlockKeys) -> list[object]:
    return [row["name"] for row in keys.list(ADA)["unlock_keys"]]  # type: ignore[index, union-attr]


async def test_unlock_keys_can_be_added_replaced_and_removed(cluster: InitialisedCluster) -> None:
    keys = UnlockKeys(cluster.cases.requests)
    first, second = (UnlockKey.generate(cluster.entropy) for _ in range(2))
    first_draft, second_draft = first.for_cluster(), second.for_cluster()
    assert list_key_names(keys) == ["first"]
    response = await keys.add(build_context(cluster), "bob", first_draft)
    assert response.status == 201
    assert response.body["id"] == first.half.id
    with pytest.raises(AlreadyExists, match="key unlock rotate bob"):
        await keys.add(build_context(cluster), "bob", second_draft)
    with pytest.raises(AlreadyExists, match="this unlock key already"):
        await keys.add(build_context(cluster), "eve", first_draft)
    assert keys.verify(ADA, first_draft)["valid"] is True
    await keys.rotate(build_context(cluster), "bob", second_draft)
    assert keys.verify(ADA, first_draft)["valid"] is False
    verdict = keys.verify(ADA, second_draft)
    assert verdict == {"id": second.half.id, "name": "bob", "valid": True, "opens": []}
    await keys.remove(build_context(cluster), "first")
    assert list_key_names(keys) == ["bob"]
    with pytest.raises(Conflict, match="the last unlock key"):
        await keys.remove(build_context(cluster), "bob")
    for change in (
        keys.remove(build_context(cluster), "eve"),
        keys.rotate(build_context(cluster), "eve", first_draft),
    ):
        with pytest.raises(NotFound):
            await change


async def test_unlock_key_fails_verification_if_only_its_public_key_matches(
    cluster: InitialisedCluster,
):
    keys = UnlockKeys(cluster.cases.requests)
    half = UnlockKeyDraft(public_key=cluster.unlock_key.half.public_key, verifier=bytes(32))
    assert keys.verify(ADA, half)["valid"] is False


async def test_removed_unlock_key_is_listed_while_it_still_unlocks_a_manager(
    cluster: InitialisedCluster,
) -> None:
    keys = UnlockKeys(cluster.cases.requests)
    first = cluster.unlock_key.half.id
    away = ManagerRecord(
        id="m3",
        name="m3",
        state=ManagerState.ACTIVE,
        api_address="",
        join_address="",
        joined_at=0.0,
        unlock_keys={first: "first"},
    )
    await cluster.store.commit(Write((Create(away),)))
    await keys.add(build_context(cluster), "bob", UnlockKey.generate(cluster.entropy).for_cluster())
    await keys.remove(build_context(cluster), "first")
    found = keys.list(ADA)
    rows = {row["name"]: row for row in found["unlock_keys"]}  # type: ignore[index, union-attr]
    assert rows["first"]["opens"] == ["m3"]
    assert rows["first"]["removed"] is True
    assert found["waiting"] == ["m1", "m3"]
    assert keys.verify(ADA, cluster.unlock_key.for_cluster())["opens"] == ["m3"]


async def test_only_admins_may_change_unlock_keys(cluster: InitialisedCluster) -> None:
    keys = UnlockKeys(cluster.cases.requests)
    half = UnlockKey.generate(cluster.entropy).for_cluster()
    for role in (Role.DEPLOYER, Role.AUDITOR, Role.BACKUP, Role.LOCAL_ROOT):
        other = build_operator("eve", role)
        for change in (
            keys.add(build_context(cluster, other), "eve", half),
            keys.rotate(build_context(cluster, other), "first", half),
            keys.remove(build_context(cluster, other), "first"),
        ):
            with pytest.raises(PermissionDenied):
                await change
    with pytest.raises(PermissionDenied):
        keys.list(build_operator("eve", Role.DEPLOYER))


async def test_invalid_or_excess_unlock_keys_are_refused(cluster: InitialisedCluster) -> None:
    keys = UnlockKeys(cluster.cases.requests)
    good = UnlockKey.generate(cluster.entropy).for_cluster()
    with pytest.raises(InvalidName):
        await keys.add(build_context(cluster), "../bob", good)
    for half in (
        UnlockKeyDraft(public_key=bytes(32), verifier=good.verifier),
        UnlockKeyDraft(public_key=b"short", verifier=good.verifier),
        UnlockKeyDraft(public_key=good.public_key, verifier=b"short"),
    ):
        with pytest.raises(InvalidRequest):
            await keys.rotate(build_context(cluster), "first", half)
    for number in range(MOST_KEYS - 1):
        half = UnlockKey.generate(cluster.entropy).for_cluster()
        await keys.add(build_context(cluster), f"key-{number}", half)
    with pytest.raises(Conflict, match="at most"):
        await keys.add(build_context(cluster), "one-more", good)


async def test_unlock_key_cannot_be_added_while_the_store_does_not_list_the_key_in_use(
    cluster: InitialisedCluster,
):
    """The store's list of unlock keys may still be empty, although the managers already use a key.
    If a new key were added first, it would be the list's only entry, and the cluster would forget
    the key that unlocks its managers.
    """
    stored = cluster.store.view.cluster.rows[CLUSTER_ID]
    empty = msgspec.structs.replace(stored.record, unlock_keys=())
    await cluster.store.commit(Write((Replace(stored, empty),)))
    half = UnlockKey.generate(cluster.entropy).for_cluster()
    with pytest.raises(Unavailable):
        await UnlockKeys(cluster.cases.requests).add(build_context(cluster), "bob", half)
