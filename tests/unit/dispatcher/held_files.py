"""Helpers that simulate nodes holding files which the managers no longer assign to them."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from strongroom.cluster.backup.lost import LostVersions
from strongroom.cluster.control.duties.node_states import DOWN_AFTER_S
from strongroom.cluster.pki.node_envelope import NodeKeys
from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.ids import NodeId
from strongroom.cluster.store.records.members import NodeState
from tests.unit.control.operations.rotating import FakeRotations
from tests.unit.control.restored_lab import admit
from tests.unit.dispatcher.lab import ConnectedAgent, DispatchLab, FakeAgentConnection, build_hello

GONE = "b" * 26


async def fail_over_tasks(lab, replicas=1):
    """Deploy the service `web`, then mark its nodes as down so that its tasks move to new nodes.

    Return one tuple with the ids of the original nodes, followed by the ids of the new nodes.
    """
    homes = [await lab.join(f"home{number}") for number in range(replicas)]
    await lab.create_secret("db", b"one")
    await lab.create_service("web", "db", replicas=replicas)
    duty = lab.duty()
    await lab.run_rounds(duty)
    for home in homes:
        await lab.report_mounted("web", home, {"db": 1})
        await lab.set_node_state(home, NodeState.DOWN)
    others = [await lab.join(f"other{number}") for number in range(replicas)]
    lab.clock.advance(DOWN_AFTER_S)
    await lab.run_rounds(duty)
    assert get_nodes_with_tasks(lab) == set(others)
    return (*homes, *others)


def get_nodes_with_tasks(lab):
    return {task.record.node_id for task in lab.view.tasks.values()}


def build_held_file(
    lab: DispatchLab, name: str, version: int, secret_id: str = "", service: str = "red"
) -> wire.HeldFile:
    service_id = lab.view.service_by_name(service).record.id
    secret_id = secret_id or lab.key_of(name).secret_id
    return wire.HeldFile(service_id, service, secret_id, version, name, name, config=False)


def _list_keys(files: tuple[wire.HeldFile, ...]) -> list[wire.VersionKey]:
    return [wire.VersionKey(file.secret_id, file.version) for file in files]


@asynccontextmanager
async def connect_with_files(
    lab: DispatchLab, node_id: NodeId, *files: wire.HeldFile
) -> AsyncIterator[ConnectedAgent]:
    """Allow a node back into a restored cluster, and yield its connected agent.

    On connecting, the agent tells the manager that it still has the secret files in `files`.
    """
    await admit(lab, node_id)
    inventory = wire.Inventory(files, is_last=True)
    async with lab.connect_agent(node_id, *_list_keys(files), inventory=inventory) as agent:
        await agent.wait_until_processed()
        agent.link._read = 0  # a manifest may have come before the lease
        yield agent


async def report_unadmitted(
    lab: DispatchLab, node_id: NodeId, *files: wire.HeldFile
) -> FakeAgentConnection:
    async def ignore(_message: wire.FromManager) -> None:
        return

    keys = NodeKeys.generate(node_id)
    link = FakeAgentConnection(ignore, keys, wire.Inventory(files, is_last=True))
    hello = build_hello(*_list_keys(files), envelope_keys=keys.public_keys())
    await lab.presence.lost.receive_unadmitted(node_id, link, hello)
    return link


def build_lost_versions(lab: DispatchLab) -> LostVersions:
    return LostVersions(lab.requests, FakeRotations(lab), lab.presence.lost)
