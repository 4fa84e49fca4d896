"""What an agent is sent of a service whose ids may be somebody's on its node."""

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
from tests.unit.dispatcher.deliveries import status
from tests.unit.dispatcher.health_reports import in_place, until
from tests.unit.dispatcher.lab import DispatchLab, hello_of

COMMAND = ("/bin/told",)


async def placed(lab: DispatchLab, **changes: object) -> str:
    """Have a service with commands on a node, with ids or an account as `changes` say."""
    await lab.secret("db")
    node_id = await lab.join("n1")
    made = await lab.service(
        "red", "db", health=HealthDraft(command=COMMAND), on_change=OnChangeDraft(command=COMMAND)
    )
    spec = msgspec.structs.replace(made.record.spec, **changes)
    record: ServiceRecord = msgspec.structs.replace(made.record, spec=spec)
    await lab.write(record)
    await lab.settle(lab.duty())
    return node_id


def commands(service: ServiceAssignment) -> list[tuple[str, ...]]:
    assert service.health is not None
    return [service.health.command, service.on_change_command]


@pytest.mark.threat("T-62")
@pytest.mark.parametrize("changes", [{"uid": 1_000}, {"gid": 27}])
async def test_an_old_agent_is_sent_no_command_for_ids_from_before(
    lab: DispatchLab, changes: dict[str, int]
) -> None:
    async with lab.talk(await placed(lab, **changes)) as talk:
        (service,) = (await talk.link.next(Snapshot)).services
        assert [file.name for file in service.files] == ["db"]
        assert commands(service) == [("true",), ()]


async def test_a_rollout_hears_that_the_check_was_not_asked(lab: DispatchLab) -> None:
    async with lab.talk(await placed(lab, uid=1_000)) as talk:
        service_id = await in_place(lab, talk)
        talk.link.say(HealthReport(service_id, 1, (lab.key_of("db"),), healthy=True))
        await until(lab, lambda found: found.healthy is True)
        assert status(lab).health_detail.startswith("not asked: its uid or gid is outside")


async def test_an_old_agent_runs_services_of_the_range_as_ever(lab: DispatchLab) -> None:
    async with lab.talk(await placed(lab)) as talk:
        (service,) = (await talk.link.next(Snapshot)).services
        assert commands(service) == [COMMAND, COMMAND]


@pytest.mark.parametrize("changes", [{"mounts": "given"}, {"knows_ids": True}])
async def test_an_agent_that_knows_better_is_sent_everything(
    lab: DispatchLab, changes: dict[str, object]
) -> None:
    node_id = await placed(lab, uid=1_000)
    keys = NodeKeys.generate(node_id).public_keys()
    hello = msgspec.structs.replace(hello_of(envelope_keys=keys), **changes)
    async with lab.talk(node_id, hello=hello) as talk:
        (service,) = (await talk.link.next(Snapshot)).services
        assert service.uid == 1_000
        assert commands(service) == [COMMAND, COMMAND]


@pytest.mark.threat("T-62")
async def test_an_old_agent_refuses_a_service_with_an_account_and_says_why(
    lab: DispatchLab,
) -> None:
    async with lab.talk(await placed(lab, account="postgres")) as talk:
        snapshot = await talk.link.next(Snapshot)
        (service,) = snapshot.services
        assert service.uid == -1
        refused = ServiceResult(service.service_id, (), "a uid or gid is out of range", 1)
        talk.link.say(Ack(snapshot.revision, (refused,)))
        await talk.heard()
        assert "upgrade the agent" in status(lab).error
