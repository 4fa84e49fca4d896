"""Tests what each operator sees when an agent reports containers that cannot start."""

import msgspec
import pytest

from strongroom.cluster.control.rules.services import blocked_containers
from strongroom.cluster.control.rules.services.blocked_containers import manual_start_findings
from strongroom.cluster.protocol.errors import ClusterError, ServiceNotFound
from strongroom.cluster.protocol.wire import BlockedContainer, EngineReport
from strongroom.cluster.store.records.members import NodeState
from tests.harness.polling import poll_until
from tests.unit.control.lab import ADMIN, DEPLOYER
from tests.unit.dispatcher.lab import DispatchLab

ELSEWHERE = BlockedContainer("shop-db-1", "shop_db", "db", "service db is not placed on this node")
MISSPELT = BlockedContainer("pay-web-1", "pay_web", "paymnets", "service paymnets does not exist")


def list_findings(lab: DispatchLab, principal=ADMIN) -> list[str]:
    found = [
        *blocked_containers.findings(lab.view, principal),
        *manual_start_findings(lab.view, principal),
    ]
    return [finding["why"] for finding in found]


async def test_container_that_cannot_start_is_shown_only_to_operators_who_see_its_service(lab):
    node_id = await lab.join("n1")
    await lab.create_service("db", labels={"team": "red"})
    async with lab.connect_agent(node_id) as agent:
        agent.link.send_as_agent(EngineReport((ELSEWHERE, MISSPELT)))
        await poll_until(lambda: bool(list_findings(lab)))

        (held,) = lab.services.list_tasks(DEPLOYER, "db")["held"]
        assert held["node"] == "n1"
        assert held["container"] == "shop-db-1"
        assert held["volume"] == "shop_db"
        own, misspelt = list_findings(lab)
        assert own.startswith("container shop-db-1 on node n1 is held: service db is not placed")
        assert misspelt.startswith("container pay-web-1 on node n1 is held")
        assert list_findings(lab, DEPLOYER) == [
            own,
            "containers that are held: 1 more; an admin sees which",
        ]
        with pytest.raises(ServiceNotFound, match="container pay-web-1 on node n1 is held"):
            lab.services.tasks(ADMIN, "paymnets")
        with pytest.raises(ClusterError, match=r"\A(?!.*pay-web)"):
            lab.services.tasks(DEPLOYER, "paymnets")

        agent.link.send_as_agent(EngineReport())
        await poll_until(lambda: not list_findings(lab))


async def test_status_warns_of_a_node_that_cannot_start_containers(lab) -> None:
    node_id = await lab.join("n1")
    async with lab.connect_agent(node_id) as agent:
        agent.link.send_as_agent(EngineReport((), "its agent has no --engine-socket"))
        await poll_until(lambda: bool(list_findings(lab)))
        (named,), (counted,) = list_findings(lab), list_findings(lab, DEPLOYER)
        assert named.startswith(
            "node n1 cannot start containers (its agent has no --engine-socket)"
        )
        assert "`docker compose up -d`" in named
        assert "`docker compose up -d`" in counted
        assert "n1" not in counted
        status = lab.view.node_statuses.get(node_id).record
        await lab.write(msgspec.structs.replace(status, state=NodeState.DOWN))
        assert list_findings(lab) == []


async def test_oversized_report_of_blocked_containers_is_truncated(lab) -> None:
    node_id = await lab.join("n1")
    huge = BlockedContainer(*(letter * 10_000 for letter in "cvsr"))
    async with lab.connect_agent(node_id) as agent:
        agent.link.send_as_agent(EngineReport((huge,) * 1_000, "e" * 10_000))
        await poll_until(lambda: bool(list_findings(lab)))
        assert len(msgspec.msgpack.encode(lab.view.node_statuses.get(node_id).record)) < 60_000
