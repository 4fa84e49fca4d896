"""Tests deliveries that are too large for one message, one round or the agent's memory."""

from msgspec.structs import replace

from strongroom.cluster.dispatcher.assignments import assignments_of
from strongroom.cluster.dispatcher.capacity import Capacity
from strongroom.cluster.dispatcher.rounds import Rounds
from strongroom.cluster.pki.node_envelope import NodeKeys
from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.ids import NodeId
from strongroom.cluster.protocol.message_parts import split_manifest
from tests.unit.dispatcher.lab import DispatchLab, build_hello

LARGEST = bytes(511_999)
REVISION = wire.RevisionPair(1, "first", 1)


def build_node_hello(node_id: NodeId, *held: wire.VersionKey, **changes: object) -> wire.Hello:
    return build_hello(*held, envelope_keys=NodeKeys.generate(node_id).public_keys(), **changes)


def build_assignment(name: str, files: int, inserts: int = 0) -> wire.ServiceAssignment:
    template = tuple(wire.Inserted(f"{n:0128}", "s" * 26, 1, False, None) for n in range(inserts))
    file = wire.FileSpec("t", "", "n" * 64, 1, None, None, 0o440, False, template=template or None)
    specs = tuple(replace(file, secret_id=f"{name:>20}{n:06}") for n in range(files))
    return wire.ServiceAssignment(name, name, 61_000, 61_000, 1, specs)


def build_large_services() -> dict[str, wire.ServiceAssignment]:
    services = [
        *(build_assignment(f"red{n}", 32, 32) for n in range(60)),
        build_assignment("small", 1),
    ]
    return {assignment.service_id: assignment for assignment in services}


def test_large_list_of_services_is_split_to_fit_the_message_size_limit() -> None:
    services = tuple(build_large_services().values())
    *parts, last = (
        wire.decode_from_manager(wire.encode(message))
        for message in split_manifest(wire.Snapshot(REVISION, services))
    )
    assert [part.number for part in parts] == list(range(last.parts))
    assert (
        tuple(assignment for message in (*parts, last) for assignment in message.services)
        == services
    )


async def test_largest_new_services_are_refused_first_when_a_node_exceeds_its_capacity(
    lab: DispatchLab,
) -> None:
    node_id = await lab.deploy_service("db")
    await lab.report_mounted("red", node_id, {"db": 1})
    mounted = replace(
        build_assignment("zzz", 64), service_id=lab.view.service_by_name("red").record.id
    )
    services = (
        *(build_assignment(f"new{n}", 63) for n in range(200)),
        mounted,
        build_assignment("small", 1),
    )
    desired = {assignment.service_id: assignment for assignment in services}
    fitting = Capacity(0, 2**22).refuse_excess(lab.view, node_id, desired, set())
    refused = [assignment for assignment in fitting.values() if assignment.fault]
    assert fitting.keys() == desired.keys()
    assert 0 < len(refused) < 200
    assert all(
        assignment.name.startswith("new") and "no memory" in assignment.fault
        for assignment in refused
    )


async def test_large_delivery_is_split_into_rounds_that_are_recorded_separately(
    lab: DispatchLab,
):
    """If a node's secrets are too large to send at once, some services wait for a later round.
    Until then, their secrets must not be recorded as sent, and the wait must not appear as an
    error.
    """
    node_id = await lab.deploy_service("db")
    names = [f"s{number}" for number in range(10)]
    for name in names:
        await lab.create_secret(name, LARGEST)
    await lab.create_service("heavy", *names[:9], uid=21_001)
    await lab.create_service("heavier", *names, uid=21_002)
    await lab.run_rounds(lab.duty())
    async with lab.connect_agent(node_id) as agent:
        snapshot = await agent.link.next(wire.Snapshot)
        (waiting,) = [assignment for assignment in snapshot.services if assignment.fault]
        assert waiting.name == "heavier"
        assert waiting.spec_number == wire.DEFERRED
        await agent.wait_until_processed()
        assert lab.receipt(node_id, "s9", service="heavier") is None
        refused = wire.ServiceResult(waiting.service_id, (), waiting.fault, wire.DEFERRED)
        agent.link.send_as_agent(wire.Ack(snapshot.revision, (refused,)))
        delta = await agent.link.next(wire.Delta)
        assert [(assignment.name, len(assignment.files)) for assignment in delta.changed] == [
            ("heavier", 10)
        ]
        assert not any(status.record.error for status in lab.view.task_statuses.values())

    # Now all receipts exist and no ack changes a record. Agents ignore a Delta of their revision.
    async with lab.connect_agent(node_id) as agent:
        snapshot = await agent.link.next(wire.Snapshot)
        agent.link.send_as_agent(wire.Ack(snapshot.revision, (refused,)))
        delta = await agent.link.next(wire.Delta)
        assert delta.revision.number > delta.base.number == snapshot.revision.number


async def test_large_templates_are_sent_to_a_node_a_few_at_a_time(lab: DispatchLab) -> None:
    """An agent renders the templates that it receives. If the manager sent many large ones at once,
    rendering them would block the agent's connection.
    """
    await lab.create_secret("large", LARGEST)
    await lab.create_secret("text", b'{{ secret "large" | yaml }}')
    large, text = lab.key_of("large"), lab.key_of("text")
    inserted = (wire.Inserted("large", large.secret_id, 1, False, None),)
    file = wire.FileSpec("t", text.secret_id, "t", 1, None, None, 0o440, False, template=inserted)
    desired = {f"s{n}": replace(build_assignment(f"s{n}", 0), files=(file,)) for n in range(100)}
    for sent in ({}, None):  # a Delta, and the Snapshot after a restart of the agent
        first = Rounds(NodeId("n")).plan(lab.view, desired, sent, {large, text})
        assert 0 < sum(not assignment.fault for assignment in first.assignments.values()) < 10


async def test_files_that_a_node_already_has_do_not_count_toward_the_size_of_a_delivery(
    lab: DispatchLab,
):
    node_id = await lab.deploy_service("db")
    await lab.report_mounted("red", node_id, {"db": 1})
    desired, rounds = assignments_of(lab.view, node_id), Rounds(node_id)
    assert rounds.plan(lab.view, desired, None, {lab.key_of("db")}) == (desired, 0)
    assert rounds.plan(lab.view, desired, None, set()).size_bytes > 0


async def test_service_whose_files_exceed_the_mount_size_gets_no_secret_and_no_delivery_receipt(
    lab: DispatchLab,
) -> None:
    node_id = await lab.deploy_service("db")
    await lab.create_secret("large", LARGEST)
    await lab.create_service("heavy", "large", uid=21_001)
    await lab.run_rounds(lab.duty())
    async with lab.connect_agent(
        node_id, hello=build_node_hello(node_id, size_bytes=500_000)
    ) as agent:
        faults = {
            assignment.name: assignment.fault
            for assignment in (await agent.link.next(wire.Snapshot)).services
        }
        assert faults["red"] == ""
        assert "need 511999 bytes, and size_bytes of this node is 500000" in faults["heavy"]
        assert [value.secret_id for value in agent.link.sent[1].values] == [
            lab.key_of("db").secret_id
        ]
        assert lab.receipt(node_id, "large", service="heavy") is None
        await lab.rotate("large", b"small")
        (changed,) = (await agent.link.next(wire.Delta)).changed
        assert changed.fault == ""
        assert changed.files[0].version == 2


async def test_secret_version_is_not_resent_if_the_agent_reports_it_just_after_the_handshake(
    lab: DispatchLab,
):
    node_id = await lab.deploy_service("db", "api")
    async with lab.connect_agent(
        node_id, hello=build_node_hello(node_id, lab.key_of("db"), held_parts=1)
    ) as agent:
        await agent.link.next(wire.Welcome)
        agent.link.send_as_agent(wire.Held((lab.key_of("api"),)))
        await agent.link.next(wire.Snapshot)
        assert not any(isinstance(message, wire.Values) for message in agent.link.sent)
