"""A node's request for a single secret follows the same rules as delivery in a session."""

import pytest

from strongroom.cluster.protocol.errors import NoQuorum, PermissionDenied
from tests.unit.dispatcher.deliveries import issue_secret
from tests.unit.dispatcher.lab import DispatchLab, WatchedEngine


async def test_node_that_requests_an_assigned_secret_gets_it_and_the_delivery_is_recorded(
    lab: DispatchLab,
):
    node_id = await lab.deploy_service("db")
    issued = await issue_secret(lab, node_id, "red", "db")
    assert issued == (1, b"db")
    assert lab.receipt(node_id, "db") is not None


async def test_node_gets_a_secret_whose_assignment_this_manager_has_not_seen_yet(
    lab: DispatchLab, engine: WatchedEngine
) -> None:
    node_id = await lab.join("n1")

    async def catch_up() -> None:
        engine.before_barrier = None
        await lab.create_secret("db", b"db")
        await lab.create_service("red", "db")
        await lab.run_rounds(lab.duty())

    engine.before_barrier = catch_up
    assert await issue_secret(lab, node_id, "red", "db") == (1, b"db")


@pytest.mark.threat("T-05")
async def test_unassigned_and_missing_secrets_get_the_same_error(lab: DispatchLab) -> None:
    node_id = await lab.deploy_service("db")
    await lab.deploy_service("theirs", service="blue")
    errors = set()
    requests = [("blue", "theirs"), ("red", "theirs"), ("red", "none"), ("none", "db")]
    for service, secret in requests:
        with pytest.raises(PermissionDenied) as refused:
            await issue_secret(lab, node_id, service, secret)
        errors.add((type(refused.value), refused.value.message))
    assert len(errors) == 1
    assert len(lab.view.receipts) == 0


async def test_evicted_node_is_refused_every_secret(lab: DispatchLab) -> None:
    node_id = await lab.deploy_service("db")
    await lab.evict(node_id)
    with pytest.raises(PermissionDenied):
        await issue_secret(lab, node_id, "red", "db")


@pytest.mark.threat("T-09")
async def test_node_evicted_during_its_request_gets_no_value(
    lab: DispatchLab, engine: WatchedEngine
) -> None:
    node_id = await lab.deploy_service("db")

    async def evict() -> None:
        engine.before_barrier = None
        await lab.evict(node_id)

    engine.before_barrier = evict
    with pytest.raises(PermissionDenied):
        await issue_secret(lab, node_id, "red", "db")


async def test_node_gets_the_new_version_if_the_secret_is_rotated_during_its_request(
    lab: DispatchLab, engine: WatchedEngine
) -> None:
    """The manager records which version a node gets before sending it. If a rotation happens
    between those steps, it must record and send the new version instead of failing the request.
    """
    node_id = await lab.deploy_service("db")

    async def rotate() -> None:
        engine.before_barrier = None
        await lab.rotate("db", b"second")

    engine.before_barrier = rotate
    issued = await issue_secret(lab, node_id, "red", "db")
    assert issued == (2, b"second")
    assert lab.receipt(node_id, "db", 2) is not None


@pytest.mark.threat("T-09")
async def test_no_secret_is_delivered_without_a_quorum(lab: DispatchLab, engine: WatchedEngine):
    node_id = await lab.deploy_service("db")

    async def no_quorum() -> None:
        raise NoQuorum

    engine.before_barrier = no_quorum
    with pytest.raises(NoQuorum):
        await issue_secret(lab, node_id, "red", "db")
