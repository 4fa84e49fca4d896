"""The agent checks a service's uid and gid against its machine's accounts; managers cannot."""

import msgspec

from strongroom.cluster.protocol.api.service_specs import HealthDraft, OnChangeDraft
from strongroom.cluster.protocol.wire import (
    ServiceAssignment,
    Snapshot,
)
from strongroom.cluster.store.records.services import ServiceRecord
from tests.unit.dispatcher.lab import DispatchLab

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


async def test_agent_is_sent_health_and_reload_commands_for_any_uid(lab: DispatchLab) -> None:
    async with lab.connect_agent(await place_service(lab, uid=1_000)) as agent:
        (service,) = (await agent.link.next(Snapshot)).services
        assert service.uid == 1_000
        assert list_commands(service) == [COMMAND, COMMAND]
