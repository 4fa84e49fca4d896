"""Agents of older releases are sent no health or on-change commands for a service whose uid or gid
may belong to a host account.
"""

import msgspec
import pytest

from strongroom.cluster.pki.node_envelope import NodeKeys
from strongroom.cluster.protocol.api.service_specs import HealthDraft, OnChangeDraft
from strongroom.cluster.protocol.wire import (
    Ack,
    HealthReport,
    ServiceAssignment,
    ServiceResult,
    Snapshot,
)
from strongroom.cluster.store.records.services import ServiceRecord
from tests.unit.dispatcher.deliveries import get_task_status
from tests.unit.dispatcher.health_reports import acknowledge_snapshot, wait_for_status
from tests.unit.dispatcher.lab import DispatchLab, build_hello

COMMAND = ("/bin/told",)


async def place_service(lab: DispatchLab, **changes: object) -> str:
    """Deploy a service that has a health check and an on-change command; return its node's id.

    `changes` overrides the service's settings directly in the store, without validation.
    """
    await lab.create_secret("db")
    node_id = await lab.join("n1")
    made = await lab.create_service(
        "red", "db", health=HealthDraft(command=COMMAND), on_change=OnChangeDraft(command=COMMAND)
    )
    spec = msgspec.structs.replace(made.record.spec, **changes)
    record: ServiceRecord = msgspec.structs.replace(made.record, spec=spec)
    await lab.write(record)
    await lab.run_rounds(lab.duty())
    return node_id


def list_commands(service: ServiceAssignment) -> list[tuple[str, ...]]:
    assert service.health is not None
    return [service.health.command, service.on_change_command]


@pytest.mark.threat("T-62")
@pytest.mark.parametrize("changes", [{"uid": 1_000}, {"gid": 27}])
async def test_old_agent_is_not_sent_health_or_reload_commands_for_a_forbidden_uid_or_gid(
    lab: DispatchLab, changes: dict[str, int]
) -> None:
    async with lab.connect_agent(await place_service(lab, **changes)) as agent:
        (service,) = (await agent.link.next(Snapshot)).services
        assert [file.name for file in service.files] == ["db"]
        assert list_commands(service) == [("true",), ()]


async def test_health_status_says_when_a_check_was_skipped_because_of_the_services_uid(
    lab: DispatchLab,
) -> None:
    async with lab.connect_agent(await place_service(lab, uid=1_000)) as agent:
        service_id = await acknowledge_snapshot(lab, agent)
        agent.link.send_as_agent(HealthReport(service_id, 1, (lab.key_of("db"),), healthy=True))
        await wait_for_status(lab, lambda found: found.healthy is True)
        assert get_task_status(lab).health_detail.startswith("not asked: its uid or gid is outside")


async def test_old_agent_is_sent_health_and_reload_commands_for_an_allowed_uid_and_gid(
    lab: DispatchLab,
):
    async with lab.connect_agent(await place_service(lab)) as agent:
        (service,) = (await agent.link.next(Snapshot)).services
        assert list_commands(service) == [COMMAND, COMMAND]


@pytest.mark.parametrize("changes", [{"mounts": "given"}, {"knows_ids": True}])
async def test_agent_that_checks_uids_itself_is_sent_health_and_reload_commands_for_any_uid(
    lab: DispatchLab, changes: dict[str, object]
) -> None:
    """An agent that mounts no file system itself is also sent these commands for any uid."""
    node_id = await place_service(lab, uid=1_000)
    keys = NodeKeys.generate(node_id).public_keys()
    hello = msgspec.structs.replace(build_hello(envelope_keys=keys), **changes)
    async with lab.connect_agent(node_id, hello=hello) as agent:
        (service,) = (await agent.link.next(Snapshot)).services
        assert service.uid == 1_000
        assert list_commands(service) == [COMMAND, COMMAND]


@pytest.mark.threat("T-62")
async def test_old_agent_refuses_a_service_that_runs_as_a_unix_account_and_says_why(
    lab: DispatchLab,
) -> None:
    async with lab.connect_agent(await place_service(lab, account="postgres")) as agent:
        snapshot = await agent.link.next(Snapshot)
        (service,) = snapshot.services
        assert service.uid == -1
        refused = ServiceResult(service.service_id, (), "a uid or gid is out of range", 1)
        agent.link.send_as_agent(Ack(snapshot.revision, (refused,)))
        await agent.wait_until_processed()
        assert "upgrade the agent" in get_task_status(lab).error
