"""`node evict --rotate` removes the node even if the store has a damaged record."""

from typing import Any

import pytest

from strongroom.cluster.control.operations.nodes import Evictions
from strongroom.cluster.protocol.api.exposure import Eviction
from strongroom.cluster.protocol.errors import IntegrityError
from strongroom.cluster.protocol.ids import ServiceId
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.records.secrets import value_id
from strongroom.cluster.store.records.services import task_id
from tests.harness.components.stores import StoreFixture
from tests.unit.control.lab import ADMIN
from tests.unit.control.operations.deliveries import deliver
from tests.unit.control.rotation_lab import RotationLab
from tests.unit.dispatcher.lab import TIMEOUT_S, DispatchLab

RECEIPTS = (Kind.RECEIPT, Kind.DELIVERY)


@pytest.fixture
async def rotating(stores: StoreFixture) -> RotationLab:
    """A test cluster whose node `n1` has received two secrets. The secret `db` is rotated
    automatically through a hook, while the secret `key` can only be rotated by hand.
    """
    lab = DispatchLab(stores, await stores.open("m1"))
    await lab.initialise()
    rotating = RotationLab(lab)
    await rotating.initialise()
    await lab.create_secret("key", b"by hand")
    await lab.create_service("api", "key", uid=23_009, gid=23_009)
    await lab.run_rounds(lab.duty())
    await deliver(lab, rotating.node_id)
    return rotating


async def damage_record(rotating: RotationLab, kind: Kind) -> None:
    """Write garbage into the store as a record of type `kind`. Where the type allows, overwrite the
    record of the secret `key`, of the service that uses it, or of that service's task or node
    status. For other types, add a corrupt record with a made-up id.
    """
    lab = rotating.control
    secret, service = lab.view.secret_by_name("key").record, lab.view.service_by_name("api").record
    task = task_id(ServiceId(service.id), rotating.node_id)
    ids = {
        Kind.SECRET: secret.id, Kind.SECRET_VALUE: value_id(secret.id, 1), Kind.SERVICE: service.id,
        Kind.TASK: task, Kind.TASK_STATUS: task, Kind.NODE_STATUS: rotating.node_id,
    }  # fmt: skip
    key = lab.stores.key(kind, ids.get(kind, "any"))
    await lab.view.wait_for(await lab.stores.put_raw(key, b"damaged"), TIMEOUT_S)


async def evict(rotating: RotationLab) -> dict[str, Any]:
    lab = rotating.control
    evictions = Evictions(lab.requests, lab.nodes, rotating.scheduled)
    return (await evictions.evict(lab.context(), "n1", Eviction(rotate=True))).body


def get_outcomes(body: dict[str, Any]) -> dict[str, str]:
    return {row["secret"]: row["outcome"] for row in body["secrets"]}


def is_removed(rotating: RotationLab) -> bool:
    return rotating.control.view.nodes[rotating.node_id].record.revoked_at is not None


async def test_eviction_lists_a_damaged_secret_and_rotates_the_intact_secret(rotating: RotationLab):
    await damage_record(rotating, Kind.SECRET)
    body, lab = await evict(rotating), rotating.control
    assert get_outcomes(body) == {"db": "rotating", "key": "must be rotated"}
    assert body["must_rotate"] == 1
    assert body["damaged"] == ["secret"]
    duty = rotating.duty()
    for _ in range(14):
        await duty.round()
        await lab.run_rounds(lab.duty())
    assert rotating.party.accepted == {rotating.value(2)}
    exposure = await lab.exposure.of_node(ADMIN, "n1")
    assert get_outcomes(exposure) == {"db": "nothing to do", "key": "must be rotated"}
    (row,) = (row for row in exposure["receipts"] if row["secret"] == "key")
    assert row["version_state"] == "damaged"
    assert row["live"] is True
    assert exposure["live"] == 1


async def test_eviction_flags_all_secrets_as_compromised_despite_a_damaged_rotation_record(
    rotating: RotationLab,
):
    await damage_record(rotating, Kind.ROTATION)
    body = await evict(rotating)
    assert get_outcomes(body) == {"db": "must be rotated", "key": "must be rotated"}
    assert body["damaged"] == ["rotation"]
    for name in ("db", "key"):
        assert rotating.control.view.secret_by_name(name).record.primary.exposed_by == "n1"


@pytest.mark.parametrize("kind", sorted(set(Kind) - {Kind.CLUSTER, *RECEIPTS}))
async def test_node_can_be_evicted_despite_a_damaged_store_record(
    rotating: RotationLab, kind: Kind
) -> None:
    await damage_record(rotating, kind)
    body = await evict(rotating)
    assert is_removed(rotating)
    assert set(get_outcomes(body)) == {"db", "key"}
    assert body["settled"] == 0
    exposure = await rotating.control.exposure.of_node(ADMIN, rotating.node_id)
    assert get_outcomes(exposure) == get_outcomes(body)


@pytest.mark.parametrize("kind", RECEIPTS)
async def test_node_is_evicted_with_an_error_if_the_record_of_what_it_received_is_damaged(
    rotating: RotationLab, kind: Kind
) -> None:
    await damage_record(rotating, kind)
    with pytest.raises(IntegrityError, match=r"node n1 is evicted, but .*kind 'receipt'"):
        await evict(rotating)
    assert is_removed(rotating)
