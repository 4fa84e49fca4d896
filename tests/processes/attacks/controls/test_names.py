"""Shows that a team can take another's uid, name or CPU time if a protection is disabled."""

import pytest

from strongroom.cluster.control.operations import rollouts, services
from strongroom.cluster.control.operations.rollouts import RolloutStatus
from strongroom.cluster.control.operations.services import service_resource
from strongroom.cluster.control.rules.placement import placement
from strongroom.cluster.protocol.errors import AlreadyExists
from strongroom.cluster.store.records.deliveries import RolloutRecord
from strongroom.cluster.store.records.members import NodeState
from strongroom.cluster.store.records.services import ServiceRecord
from strongroom.cluster.store.view import View
from tests.unit.control.duties.counted_lines import LineCounter
from tests.unit.control.lab import AUDITOR, DEPLOYER, build_service_draft
from tests.unit.dispatcher.lab import DispatchLab


@pytest.mark.control("T-64", without="cluster/control/rules/placement/placement.py::uid_seniority")
async def test_service_cannot_push_another_off_a_node_by_taking_its_uid(
    lab: DispatchLab, monkeypatch: pytest.MonkeyPatch
) -> None:
    """If two services want the same uid on a node, the node keeps the one that had that uid first.

    If it kept the service that was created first, the owner of an old service could displace any
    newer service by switching to its uid.
    """

    async def attack(old: str, holder: str, uid: int) -> set[str]:
        await lab.create_service(old, uid=uid, is_global=True)
        lab.clock.advance(1)
        await lab.create_service(holder, uid=uid + 1, is_global=True)
        duty = lab.duty()
        await lab.run_rounds(duty)
        lab.clock.advance(1)
        await lab.services.update(
            lab.context(), old, build_service_draft(old, uid=uid + 1, is_global=True)
        )
        await lab.run_rounds(duty)
        return lab.get_placed_nodes(holder)

    def by_age(service: ServiceRecord) -> tuple[float, float, str]:
        return service.created_at, service.created_at, service.id

    await lab.join("n1")
    assert await attack("red", "blue", 22_000) == {"n1"}
    monkeypatch.setattr(placement, "uid_seniority", by_age)
    assert await attack("red2", "blue2", 23_000) == set()


@pytest.mark.control("T-65", without="cluster/control/operations/services.py::check_name_free")
async def test_other_team_cannot_reuse_name_of_removed_service(
    lab: DispatchLab, monkeypatch: pytest.MonkeyPatch
) -> None:
    await lab.create_service("pay", uid=22_000, labels={"team": "blue"})
    await lab.services.remove(lab.context(), "pay")
    draft = build_service_draft("pay", uid=23_000, labels={"team": "red"})
    with pytest.raises(AlreadyExists):
        await lab.services.create(lab.context(DEPLOYER), draft)
    monkeypatch.setattr(services, "check_name_free", lambda *_: None)
    await lab.services.create(lab.context(DEPLOYER), draft)
    assert lab.services.inspect(DEPLOYER, "pay")["name"] == "pay"


@pytest.mark.control(
    "T-67", without="cluster/control/rules/placement/shortages.py::shortage_reason"
)
async def test_service_inspect_does_little_work_for_unrelated_services(
    lab: DispatchLab, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise anyone who creates many services makes every `service inspect` expensive."""

    def whole_round(view: View, _: ServiceRecord) -> str:
        services = [stored.record for stored in view.services.values()]
        nodes = [stored.record for stored in view.nodes.values()]
        states = {node.id: NodeState.READY for node in nodes}
        return str(placement.place(services, nodes, states, (), 0.0).skipped)

    async def measure_lines_per_service(prefix: str) -> float:
        """Return how many extra lines of code `service inspect` executes per unrelated service."""
        run: list[int] = []
        for count in (10, 20):
            for number in range(count):
                await lab.create_service(
                    f"{prefix}-{count}-{number}", constraints=("node.name==x",)
                )
            lines = LineCounter()
            with lines.counting():
                lab.services.inspect(AUDITOR, "mine")
            run.append(lines.run)
        return (run[1] - run[0]) / 20

    await lab.join("n1")
    await lab.create_service("mine", uid=22_000)
    assert await measure_lines_per_service("a") < 6  # one look at the uid of each
    monkeypatch.setattr(services, "shortage_reason", whole_round)
    assert await measure_lines_per_service("b") > 30  # the work of placing each


@pytest.mark.control("T-66", without="cluster/control/operations/rollouts.py::rollout_resource")
async def test_team_that_reuses_a_service_name_cannot_see_rollouts_of_the_previous_owner(
    lab: DispatchLab, monkeypatch: pytest.MonkeyPatch
) -> None:
    await lab.create_service("pay", labels={"team": "blue"})
    await lab.services.remove(lab.context(), "pay")
    await lab.create_service("pay", labels={"team": "red"})
    status = RolloutStatus(lab.requests)
    assert len(status.list(DEPLOYER)["rollouts"]) == 1

    def by_name(view: View, rollout: RolloutRecord) -> object:
        return service_resource(view, rollout.name)

    monkeypatch.setattr(rollouts, "rollout_resource", by_name)
    assert len(status.list(DEPLOYER)["rollouts"]) == 2
