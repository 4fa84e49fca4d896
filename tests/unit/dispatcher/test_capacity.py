"""Deliveries that exceed a message, a round or the agent's memory."""

import pytest
from msgspec.structs import replace

from strongroom.cluster.dispatcher.assignments import assignments_of
from strongroom.cluster.dispatcher.capacity import Capacity
from strongroom.cluster.dispatcher.rounds import Rounds
from strongroom.cluster.pki.node_envelope import NodeKeys
from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.ids import NodeId
from strongroom.cluster.protocol.message_parts import split_manifest
from tests.unit.dispatcher.lab import DispatchLab, hello_of

LARGEST = bytes(511_999)
REVISION = wire.RevisionPair(1, "first", 1)


def hello(node_id: NodeId, *held: wire.VersionKey, **changes: object) -> wire.Hello:
    keys = NodeKeys.generate(node_id).public_keys()
    today = {"knows_ids": True, "renders": True, "capabilities": (wire.PARTS,)}
    return replace(hello_of(*held, envelope_keys=keys), **(today | changes))


def assignment(name: str, files: int, inserts: int = 0) -> wire.ServiceAssignment:
    template = tuple(wire.Inserted(f"{n:0128}", "s" * 26, 1, False, None) for n in range(inserts))
    file = wire.FileSpec("t", "", "n" * 64, 1, None, None, 0o440, False, template=template or None)
    specs = tuple(replace(file, secret_id=f"{name:>20}{n:06}") for n in range(files))
    return wire.ServiceAssignment(name, name, 61_000, 61_000, 1, specs)


def wide_services() -> dict[str, wire.ServiceAssignment]:
    services = [*(assignment(f"red{n}", 32, 32) for n in range(60)), assignment("small", 1)]
    return {one.service_id: one for one in services}


def test_each_part_of_a_manifest_fits_into_a_message() -> None:
    services = tuple(wide_services().values())
    *parts, last = (
        wire.decode_from_manager(wire.encode(message))
        for message in split_manifest(wire.Snapshot(REVISION, services))
    )
    assert [part.number for part in parts] == list(range(last.parts))
    assert tuple(one for message in (*parts, last) for one in message.services) == services


async def test_a_released_agent_gets_everything_in_manifests_that_it_accepts(
    lab: DispatchLab,
) -> None:
    """The Snapshot names every service, so that the agent removes none."""
    desired, rounds = wide_services(), Rounds(NodeId("n"), accepts_parts=False)
    held = {wire.VersionKey(f.secret_id, 1) for one in desired.values() for f in one.files}
    sent = rounds.plan(lab.view, desired, None, held).assignments
    wire.decode_from_manager(wire.encode(wire.Snapshot(REVISION, tuple(sent.values()))))
    assert sent.keys() == desired.keys()
    assert sent["small"] == desired["small"]
    for _ in range(2):
        assert rounds.has_more
        before, sent = sent, rounds.plan(lab.view, desired, sent, held).assignments
        changed = tuple(one for i, one in sent.items() if one != before[i])
        wire.decode_from_manager(wire.encode(wire.Delta(REVISION, REVISION, changed, ())))
    assert sent == desired
    assert rounds.has_more is False


@pytest.mark.parametrize(
    ("capacity", "reason"),
    [(Capacity(False, 0, 0), "upgrade the agent"), (Capacity(True, 0, 2**22), "no memory")],
    ids=["reports of a released agent", "memory"],
)
async def test_the_largest_new_services_are_refused_first(
    lab: DispatchLab, capacity: Capacity, reason: str
) -> None:
    node_id = await lab.running("db")
    await lab.mounted("red", node_id, {"db": 1})
    mounted = replace(assignment("zzz", 64), service_id=lab.view.service_by_name("red").record.id)
    services = (*(assignment(f"new{n}", 63) for n in range(200)), mounted, assignment("small", 1))
    desired = {one.service_id: one for one in services}
    fitting = capacity.refuse_excess(lab.view, node_id, desired, set())
    refused = [one for one in fitting.values() if one.fault]
    assert fitting.keys() == desired.keys()
    assert 0 < len(refused) < 200
    assert all(one.name.startswith("new") and reason in one.fault for one in refused)
    files = [file for one in fitting.values() for file in one.files]
    held = [wire.VersionKey(file.secret_id, 1) for file in files]
    said = hello(node_id, *held, names={file.secret_id: file.name for file in files})
    assert len(wire.encode(said)) <= wire.MAX_AGENT_MESSAGE_BYTES


async def test_values_go_in_rounds_with_receipts_for_those_that_leave(lab: DispatchLab) -> None:
    """The session of `talk` checks each value's receipt. A deferred service has not failed."""
    node_id = await lab.running("db")
    names = [f"s{number}" for number in range(10)]
    for name in names:
        await lab.secret(name, LARGEST)
    await lab.service("heavy", *names[:9], uid=21_001)
    await lab.service("heavier", *names, uid=21_002)
    await lab.settle(lab.duty())
    async with lab.talk(node_id, hello=hello(node_id)) as talk:
        snapshot = await talk.link.next(wire.Snapshot)
        (waiting,) = [one for one in snapshot.services if one.fault]
        assert waiting.name == "heavier"
        assert waiting.spec_number == wire.DEFERRED
        await talk.heard()
        assert lab.receipt(node_id, "s9", service="heavier") is None
        refused = wire.ServiceResult(waiting.service_id, (), waiting.fault, wire.DEFERRED)
        talk.link.say(wire.Ack(snapshot.revision, (refused,)))
        delta = await talk.link.next(wire.Delta)
        assert [(one.name, len(one.files)) for one in delta.changed] == [("heavier", 10)]
        assert not any(status.record.error for status in lab.view.task_statuses.values())

    # Now all receipts exist and no ack changes a record. Agents ignore a Delta of their revision.
    async with lab.talk(node_id, hello=hello(node_id)) as talk:
        snapshot = await talk.link.next(wire.Snapshot)
        talk.link.say(wire.Ack(snapshot.revision, (refused,)))
        delta = await talk.link.next(wire.Delta)
        assert delta.revision.number > delta.base.number == snapshot.revision.number


async def test_a_round_ends_after_a_few_templates_that_may_become_large(lab: DispatchLab) -> None:
    """The node has the values, but rendering all at once would block its connection."""
    await lab.secret("large", LARGEST)
    await lab.secret("text", b'{{ secret "large" | yaml }}')
    large, text = lab.key_of("large"), lab.key_of("text")
    inserted = (wire.Inserted("large", large.secret_id, 1, False, None),)
    file = wire.FileSpec("t", text.secret_id, "t", 1, None, None, 0o440, False, template=inserted)
    desired = {f"s{n}": replace(assignment(f"s{n}", 0), files=(file,)) for n in range(100)}
    for sent in ({}, None):  # a Delta, and the Snapshot after a restart of the agent
        first = Rounds(NodeId("n"), accepts_parts=True).plan(lab.view, desired, sent, {large, text})
        assert 0 < sum(not one.fault for one in first.assignments.values()) < 10


async def test_a_service_that_is_in_place_takes_nothing_of_a_round(lab: DispatchLab) -> None:
    node_id = await lab.running("db")
    await lab.mounted("red", node_id, {"db": 1})
    desired, rounds = assignments_of(lab.view, node_id), Rounds(node_id, accepts_parts=True)
    assert rounds.plan(lab.view, desired, None, {lab.key_of("db")}) == (desired, 0)
    assert rounds.plan(lab.view, desired, None, set()).size_bytes > 0


async def test_a_service_larger_than_a_mount_gets_neither_value_nor_receipt(
    lab: DispatchLab,
) -> None:
    node_id = await lab.running("db")
    await lab.secret("large", LARGEST)
    await lab.service("heavy", "large", uid=21_001)
    await lab.settle(lab.duty())
    async with lab.talk(node_id, hello=hello(node_id, size_bytes=500_000)) as talk:
        faults = {one.name: one.fault for one in (await talk.link.next(wire.Snapshot)).services}
        assert faults["red"] == ""
        assert "need 511999 bytes, and size_bytes of this node is 500000" in faults["heavy"]
        assert [one.secret_id for one in talk.link.sent[1].values] == [lab.key_of("db").secret_id]
        assert lab.receipt(node_id, "large", service="heavy") is None
        await lab.rotate("large", b"small")
        (changed,) = (await talk.link.next(wire.Delta)).changed
        assert changed.fault == ""
        assert changed.files[0].version == 2


async def test_a_released_agent_is_relieved_of_a_service_that_did_not_fit(lab: DispatchLab) -> None:
    """Until the service changes; `service ps` retains the agent's reason."""
    node_id = await lab.running("db")
    reason = "the tmpfs of service red is full; raise size_bytes"
    async with lab.talk(node_id, hello=hello(node_id, capabilities=())) as talk:
        snapshot = await talk.link.next(wire.Snapshot)
        result = wire.ServiceResult(snapshot.services[0].service_id, (), reason, 1)
        talk.link.say(wire.Ack(snapshot.revision, (result,)))
        delta = await talk.link.next(wire.Delta)
        assert [one.files for one in delta.changed] == [()]
        talk.link.say(wire.Ack(delta.revision, (replace(result, error="uid out of range"),)))
        await talk.heard()
        assert [status.record.error for status in lab.view.task_statuses.values()] == [reason]
        await lab.rotate("db", b"smaller")
        assert (await talk.link.next(wire.Values)).values[0].version == 2


async def test_versions_that_continue_a_hello_are_not_sent_again(lab: DispatchLab) -> None:
    node_id = await lab.running("db", "api")
    async with lab.talk(node_id, hello=hello(node_id, lab.key_of("db"), held_parts=1)) as talk:
        assert wire.PARTS in (await talk.link.next(wire.Welcome)).capabilities
        talk.link.say(wire.Held((lab.key_of("api"),), {}))
        await talk.link.next(wire.Snapshot)
        assert not any(isinstance(message, wire.Values) for message in talk.link.sent)
