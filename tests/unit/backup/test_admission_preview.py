"""After a restore, `strongroom backup lost` previews which secrets each node would get if it were
allowed back into the cluster.
"""

import pytest
from msgspec.structs import replace

from strongroom.cluster.store.records.members import NodeState
from tests.harness.components.stores import open_sqlite_store
from tests.unit.control.lab import ADMIN
from tests.unit.control.restored_lab import admit, begin_incarnation
from tests.unit.dispatcher.held_files import (
    build_held_file,
    build_lost_versions,
    report_unadmitted,
)
from tests.unit.dispatcher.lab import DispatchLab


@pytest.fixture
async def lab(tmp_path, seed):
    async with open_sqlite_store(tmp_path, seed) as stores:
        lab = DispatchLab(stores, await stores.open("m1"))
        await lab.initialise()
        yield lab


def read_preview(lab, field="secrets"):
    return {row["service"]: row[field] for row in build_lost_versions(lab).list(ADMIN)["new"]}


async def test_preview_lists_the_secret_versions_that_a_node_would_gain_if_readmitted(lab):
    node_id = await lab.deploy_service("card", "same", "later", "rotated")
    await lab.report_mounted("red", node_id, {"card": 1, "same": 1, "rotated": 1})
    await begin_incarnation(lab)
    assert read_preview(lab) == {"red": ["card:1", "later:1", "rotated:1", "same:1"]}
    assert read_preview(lab, "reported") == {"red": False}
    files = (
        build_held_file(lab, "same", 1),
        build_held_file(lab, "later", 1),
        build_held_file(lab, "rotated", 2),
    )
    await report_unadmitted(lab, node_id, *files)
    assert read_preview(lab) == {"red": ["card:1"]}
    assert read_preview(lab, "reported") == {"red": True}
    await lab.rotate("same", b"fresh")
    assert read_preview(lab) == {"red": ["card:1", f"same:{lab.store.cluster.first_version}"]}
    await admit(lab, node_id)
    assert read_preview(lab) == {}


async def test_preview_of_readmitting_a_node_lists_new_secrets_separately_for_each_service(
    lab,
):
    node_id = await lab.deploy_service("card")
    await lab.create_service("removed", "card", uid=21_001, certificate=True)
    await lab.run_rounds(lab.duty())
    await begin_incarnation(lab)
    await report_unadmitted(lab, node_id, build_held_file(lab, "card", 1))
    assert read_preview(lab) == {"removed": ["card:1"]}
    assert read_preview(lab, "certificate") == {"removed": True}


@pytest.mark.parametrize("is_confined_again", [False, True])
async def test_node_admitted_after_a_restore_gets_the_tasks_that_the_preview_showed(
    lab, is_confined_again
):
    node_id = await lab.deploy_service("card")
    await begin_incarnation(lab)
    await lab.create_service("single", "card", uid=21_001)
    await lab.create_service("global", "card", uid=21_002, is_global=True)
    await lab.create_service("elsewhere", "card", uid=21_003, constraints=("node.name==other",))
    if is_confined_again:
        card = lab.view.secret_by_name("card").record
        await lab.write(replace(card, confined_to=("node.labels.env==prod",)))
    await lab.run_rounds(lab.duty())
    shown = read_preview(lab, "placed")
    assert shown == ({} if is_confined_again else {"red": True, "single": False, "global": False})
    await admit(lab, node_id)
    await lab.set_node_state(node_id, NodeState.READY)
    await lab.run_rounds(lab.duty())
    assert set(filter(lab.get_placed_nodes, ("red", "single", "global", "elsewhere"))) == set(shown)
