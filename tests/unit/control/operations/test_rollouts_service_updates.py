"""Updates of services that go out in groups: the spec before stays where it is needed."""

import pytest

from strongroom.cluster.protocol.api.secrets import Rollback
from strongroom.cluster.protocol.errors import Conflict, SecretInUse
from strongroom.cluster.store.records.deliveries import RolloutState
from tests.unit.control.lab import drafted
from tests.unit.control.rollout_lab import CANARY, Fleet


async def test_an_update_keeps_the_spec_before_until_its_turn(fleet: Fleet) -> None:
    """What that spec refers to can neither be removed nor pinned away meanwhile."""
    await fleet.set_up()
    await fleet.lab.secret("next")
    service = fleet.lab.services
    update = drafted("app", "next", is_global=True, update=CANARY)
    await service.update(fleet.lab.context(), "app", update)
    # Once more, so that no spec of the service itself refers to `db`.
    update = drafted("app", "next", is_global=True, update=CANARY, gid=20_007)
    answer = await service.update(fleet.lab.context(), "app", update)
    await fleet.settle()
    specs = [fleet.lab.view.holds.spec(fleet.task(node)) for node in fleet.nodes]
    assert sorted(0 if held is None else held.number for held in specs) == [0, 1, 1]
    with pytest.raises(SecretInUse):
        await fleet.lab.secrets.remove(fleet.lab.context(), "db")
    rollout = str(answer.body["rollout"])
    await fleet.actions.rollback(fleet.lab.context(), rollout)
    stored = fleet.lab.view.service_by_name("app")
    assert stored is not None
    assert stored.record.spec_number == 4
    assert [one.source for one in stored.record.spec.references] == ["db"]
    await fleet.report()
    assert fleet.rollout(rollout).state is RolloutState.ROLLED_BACK


@pytest.mark.threat("T-101")
@pytest.mark.parametrize("by_hand", [True, False])
async def test_a_change_that_is_taken_back_gives_no_right_back(fleet: Fleet, by_hand: bool) -> None:
    """An admin takes the service from red, and the same change fails on its nodes."""
    await fleet.set_up(labels={"team": "red"})
    draft = drafted("app", "db", is_global=True, update=CANARY, gid=20_007, labels={"team": "blue"})
    answer = await fleet.lab.services.update(fleet.lab.context(), "app", draft)
    await fleet.settle()
    rollout = str(answer.body["rollout"])
    if by_hand:
        await fleet.actions.rollback(fleet.lab.context(), rollout)
    else:
        (canary,) = (n for n in fleet.nodes if fleet.lab.view.holds.spec(fleet.task(n)) is None)
        await fleet.lab.mounted("app", canary, {"db": 1}, error="no space")
        await fleet.settle()
    assert fleet.rollout(rollout).state is RolloutState.ROLLING_BACK
    stored = fleet.lab.view.service_by_name("app")
    assert stored is not None
    assert (stored.record.spec.gid, stored.record.spec.labels) != (20_007, {"team": "red"})
    assert stored.record.spec.labels == {"team": "blue"}


async def test_a_change_that_nodes_do_not_see_goes_to_all_at_once(fleet: Fleet) -> None:
    await fleet.set_up()
    draft = drafted("app", "db", is_global=True, update=CANARY, labels={"team": "red"})
    answer = await fleet.lab.services.update(fleet.lab.context(), "app", draft)
    assert fleet.rollout(str(answer.body["rollout"])).policy is None


async def test_the_uid_of_a_spec_that_is_held_stays_taken(fleet: Fleet) -> None:
    """Two services never share a uid on a node, also while one of them changes its own."""
    await fleet.set_up()
    draft = drafted("app", "db", is_global=True, update=CANARY, uid=22_000)
    await fleet.lab.services.update(fleet.lab.context(), "app", draft)
    await fleet.lab.services.create(
        fleet.lab.context(), drafted("other", "db", is_global=True, uid=21_000)
    )
    await fleet.settle()
    assert fleet.lab.placed("other") == set()
    for _ in range(5):
        await fleet.report()
    assert fleet.lab.placed("other") == {"n0", "n1", "n2"}


async def test_rollbacks_pass_over_what_no_rollout_proved(fleet: Fleet) -> None:
    """Else they would send to all nodes at once what had just failed on one."""
    await fleet.set_up()
    for _ in range(2):
        await fleet.rotate()
    secret = fleet.lab.view.secret_by_name("db")
    assert secret is not None
    assert secret.record.before_primary is not None
    assert secret.record.before_primary.number == 2, "some nodes have it, and `previous` names it"
    for _ in range(5):
        await fleet.report()
    assert fleet.held() == [3, 3, 3]
    await fleet.lab.versions.rollback(fleet.lab.context(), "db", Rollback())
    assert fleet.held() == [1, 1, 1]


async def test_a_spec_that_failed_is_not_what_a_rollback_restores(fleet: Fleet) -> None:
    await fleet.set_up()
    draft = drafted("app", "db", is_global=True, update=CANARY, gid=20_007)
    answer = await fleet.lab.services.update(fleet.lab.context(), "app", draft)
    await fleet.actions.rollback(fleet.lab.context(), str(answer.body["rollout"]))
    with pytest.raises(Conflict, match="was taken back by its rollout"):
        await fleet.lab.services.rollback(fleet.lab.context(), "app")


async def test_a_change_of_owner_and_secrets_is_not_taken_back_by_halves(fleet: Fleet) -> None:
    """The new team would control a service that holds the former team's secret."""
    await fleet.set_up(labels={"team": "red"})
    await fleet.lab.secret("other")
    draft = drafted("app", "other", is_global=True, update=CANARY, labels={"team": "blue"})
    answer = await fleet.lab.services.update(fleet.lab.context(), "app", draft)
    with pytest.raises(Conflict, match="other labels too"):
        await fleet.actions.rollback(fleet.lab.context(), str(answer.body["rollout"]))
