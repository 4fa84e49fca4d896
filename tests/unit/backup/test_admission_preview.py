"""Before a node is admitted, `backup lost` shows what it would newly get."""

import pytest
from msgspec.structs import replace

from strongroom.cluster.pki.node_envelope import NodeKeys
from strongroom.cluster.store.records.members import NodeState
from tests.harness.components.stores import sqlite_lab
from tests.unit.control.lab import ADMIN
from tests.unit.control.restored_lab import admit, begin_incarnation
from tests.unit.dispatcher.held_files import call_unadmitted, held, hello_with, operations
from tests.unit.dispatcher.lab import DispatchLab, FakeLink


@pytest.fixture
async def lab(tmp_path, seed):
    async with sqlite_lab(tmp_path, seed) as stores:
        lab = DispatchLab(stores, await stores.open("m1"))
        await lab.initialise()
        yield lab


def preview(lab, field="secrets"):
    return {row["service"]: row[field] for row in operations(lab).list(ADMIN)["new"]}


async def test_only_the_report_shows_what_a_node_has(lab):
    node_id = await lab.running("card", "same", "later", "rotated")
    await lab.mounted("red", node_id, {"card": 1, "same": 1, "rotated": 1})
    await begin_incarnation(lab)
    assert preview(lab) == {"red": ["card:1", "later:1", "rotated:1", "same:1"]}
    assert preview(lab, "reported") == {"red": False}
    files = held(lab, "same", 1), held(lab, "later", 1), held(lab, "rotated", 2)
    await call_unadmitted(lab, node_id, *files)
    assert preview(lab) == {"red": ["card:1"]}
    assert preview(lab, "reported") == {"red": True}
    await lab.rotate("same", b"fresh")
    assert preview(lab) == {"red": ["card:1", f"same:{lab.store.cluster.first_version}"]}
    await admit(lab, node_id)
    assert preview(lab) == {}


async def test_secret_is_new_to_each_service_that_lacks_it(lab):
    node_id = await lab.running("card")
    await lab.service("removed", "card", uid=21_001, certificate=True)
    await lab.settle(lab.duty())
    await begin_incarnation(lab)
    await call_unadmitted(lab, node_id, held(lab, "card", 1))
    assert preview(lab) == {"removed": ["card:1"]}
    assert preview(lab, "certificate") == {"removed": True}


async def test_agent_without_an_inventory_is_compared_by_its_versions(lab):
    node_id = await lab.running("card", "same")
    await begin_incarnation(lab)
    link = FakeLink(None, NodeKeys.generate(node_id))
    hello = hello_with(node_id, (held(lab, "same", 1),))
    await lab.presence.lost.receive_unadmitted(node_id, link, hello)
    assert preview(lab) == {"red": ["card:1"]}


@pytest.mark.parametrize("is_confined_again", [False, True])
async def test_preview_has_the_tasks_that_placement_then_adds(lab, is_confined_again):
    node_id = await lab.running("card")
    await begin_incarnation(lab)
    await lab.service("single", "card", uid=21_001)
    await lab.service("global", "card", uid=21_002, is_global=True)
    await lab.service("elsewhere", "card", uid=21_003, constraints=("node.name==other",))
    if is_confined_again:
        card = lab.view.secret_by_name("card").record
        await lab.write(replace(card, confined_to=("node.labels.env==prod",)))
    await lab.settle(lab.duty())
    shown = preview(lab, "placed")
    assert shown == ({} if is_confined_again else {"red": True, "single": False, "global": False})
    await admit(lab, node_id)
    await lab.state(node_id, NodeState.READY)
    await lab.settle(lab.duty())
    assert set(filter(lab.placed, ("red", "single", "global", "elsewhere"))) == set(shown)
