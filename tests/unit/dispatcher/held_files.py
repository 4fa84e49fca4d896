"""Nodes that hold files which the managers no longer send them."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import msgspec

from strongroom.cluster.backup.lost import LostVersions
from strongroom.cluster.control.duties.node_states import DOWN_AFTER_S
from strongroom.cluster.pki.node_envelope import NodeKeys
from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.ids import NodeId
from strongroom.cluster.store.records.members import NodeState
from tests.unit.control.operations.rotating import FakeRotations
from tests.unit.control.restored_lab import admit
from tests.unit.dispatcher.lab import DispatchLab, FakeLink, Talk, hello_of

GONE = "b" * 26


async def move(lab, replicas=1):
    """Return the nodes that went down with the tasks of web, then those that have them now."""
    homes = [await lab.join(f"home{number}") for number in range(replicas)]
    await lab.secret("db", b"one")
    await lab.service("web", "db", replicas=replicas)
    duty = lab.duty()
    await lab.settle(duty)
    for home in homes:
        await lab.mounted("web", home, {"db": 1})
        await lab.state(home, NodeState.DOWN)
    others = [await lab.join(f"other{number}") for number in range(replicas)]
    lab.clock.advance(DOWN_AFTER_S)
    await lab.settle(duty)
    assert placed(lab) == set(others)
    return (*homes, *others)


def placed(lab):
    return {task.record.node_id for task in lab.view.tasks.values()}


def held(
    lab: DispatchLab, name: str, version: int, secret_id: str = "", service: str = "red"
) -> wire.HeldFile:
    service_id = lab.view.service_by_name(service).record.id
    secret_id = secret_id or lab.key_of(name).secret_id
    return wire.HeldFile(service_id, service, secret_id, version, name, name, config=False)


def hello_with(node_id: NodeId, files: tuple[wire.HeldFile, ...], *capabilities: str) -> wire.Hello:
    keys = (wire.VersionKey(file.secret_id, file.version) for file in files)
    hello = hello_of(*keys, envelope_keys=NodeKeys.generate(node_id).public_keys())
    names = {file.secret_id: file.name for file in files}
    return msgspec.structs.replace(hello, renders=True, names=names, capabilities=capabilities)


@asynccontextmanager
async def connected(
    lab: DispatchLab, node_id: NodeId, *files: wire.HeldFile, is_released: bool = False
) -> AsyncIterator[Talk]:
    """Admit a node, and open the session of an agent that has these files."""
    await admit(lab, node_id)
    hello = hello_with(node_id, files, *(() if is_released else (wire.INVENTORY,)))
    async with lab.talk(node_id, hello=hello) as talk:
        if not is_released:
            talk.link.say(wire.Inventory(files, is_last=True))
        await talk.heard()
        talk.link._read = 0  # a manifest may have come before the lease
        yield talk


async def call_unadmitted(lab: DispatchLab, node_id: NodeId, *files: wire.HeldFile) -> FakeLink:
    async def ignore(_message: wire.FromManager) -> None:
        return

    link = FakeLink(ignore, NodeKeys.generate(node_id))
    link.say(wire.Inventory(files, is_last=True))
    hello = hello_with(node_id, files, wire.INVENTORY)
    await lab.presence.lost.receive_unadmitted(node_id, link, hello)
    return link


def operations(lab: DispatchLab) -> LostVersions:
    return LostVersions(lab.requests, FakeRotations(lab), lab.presence.lost)
