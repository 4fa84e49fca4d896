"""A request to rotate the store's encryption key adds only one key, even if it is resent to another
manager.
"""

import asyncio

import pytest

from strongroom.cluster.control.operations import keys
from strongroom.cluster.control.operations.keys import Keys
from strongroom.cluster.control.refusals import Refusals
from strongroom.cluster.control.requests import RequestContext, Requests
from strongroom.cluster.store.key_epochs import BATCH, record_epochs
from strongroom.cluster.store.sealed_store import SealedStore
from strongroom.cluster.store.steps import Create, Write
from tests.harness.components.stores import StoreFixture, build_node_record
from tests.unit.control.lab import ADMIN, ControlLab

Manager = tuple[SealedStore, Keys]


@pytest.fixture
async def managers(stores: StoreFixture) -> list[Manager]:
    """Two managers that share a store so large that re-encrypting it takes several batches."""
    first = await stores.open("m1")
    await ControlLab(stores, first).initialise()
    for prefix in "no":
        nodes = (build_node_record(f"{prefix}{number}") for number in range(BATCH))
        await first.commit(Write(tuple(map(Create, nodes))))
    return [
        (store, Keys(Requests(store, stores.clock, Refusals(stores.clock)), stores.entropy))
        for store in (first, await stores.open("m2"))
    ]


def build_context(stores: StoreFixture) -> RequestContext:
    return RequestContext(ADMIN, stores.entropy.id(), "digest")


async def test_resent_request_rotates_the_store_encryption_key_only_once(
    stores: StoreFixture, managers: list[Manager]
) -> None:
    context = build_context(stores)

    async def rotate(store: SealedStore, record_keys: Keys) -> object:
        response = await record_keys.rotate(context)
        assert record_epochs(store.view) == {2}
        return response["epoch"], response["resealed"]

    responses = await asyncio.gather(*(rotate(*manager) for manager in managers * 2))
    assert {*responses, await rotate(*managers[1])} == {responses[0]}
    assert (await managers[1][1].rotate(build_context(stores)))["epoch"] == 3


async def test_reencryption_started_by_one_manager_can_be_finished_by_another(
    stores: StoreFixture, managers: list[Manager], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(keys, "RESEAL_S", 0.0)
    (_, first), (store, second) = managers
    left = [(await first.start_epoch(build_context(stores))).body["left"]]
    while left[-1]:
        left.append((await second.reseal_some(build_context(stores)))["left"])
    assert left[1] - left[2] == BATCH
    assert store.keyring.current == 2
    assert record_epochs(store.view) == {2}
