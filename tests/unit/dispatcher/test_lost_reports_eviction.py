"""Secrets that a node reports after a restore count as exposed when the node is evicted."""

import pytest

from strongroom.cluster.control.operations.exposure import Exposure
from strongroom.cluster.control.operations.nodes import Evictions
from strongroom.cluster.hook.contract import HookResult
from strongroom.cluster.protocol.api.exposure import Eviction
from tests.unit.control.duties.rotation_steps import run_managers
from tests.unit.control.lab import ADMIN
from tests.unit.control.restored_lab import begin_incarnation
from tests.unit.control.rotation_lab import RotationLab
from tests.unit.dispatcher.held_files import (
    GONE,
    build_held_file,
    build_lost_versions,
    connect_with_files,
    report_unadmitted,
)
from tests.unit.dispatcher.lab import DispatchLab

NODE = "node-of-red"


@pytest.mark.parametrize("state", ["unadmitted", "admitted", "removed"])
async def test_secrets_found_on_a_node_after_a_restore_need_rotating_if_the_node_is_evicted(
    lab: DispatchLab, state: str
) -> None:
    node_id = await lab.deploy_service("newer")
    await lab.create_secret("unassigned")
    await lab.create_secret("elsewhere")
    await begin_incarnation(lab)
    files = (
        build_held_file(lab, "newer", 2),
        build_held_file(lab, "unassigned", 1),
        build_held_file(lab, "late", 1, GONE),
    )
    # The lab's own operations are those of a manager that has no report in its memory.
    evictions, exposure = lab.evictions, lab.exposure
    if state == "unadmitted":
        await report_unadmitted(lab, node_id, *files)
        evictions = Evictions(lab.requests, lab.nodes, reported=lab.presence.lost.list_unissued)
        exposure = Exposure(lab.requests, lab.presence.lost.list_unissued)
    else:
        async with connect_with_files(lab, node_id, *files):
            pass
    if state == "removed":
        await lab.nodes.remove(lab.context(), NODE)
    preview = await exposure.of_node(ADMIN, NODE)
    assert [row["secret"] for row in preview["eviction"]] == ["newer", "unassigned"]
    assert [row["version_state"] for row in preview["receipts"]] == ["lost", "lost", "primary"]
    for manager in (evictions, lab.evictions):
        report = (await manager.evict(lab.context(), NODE, Eviction(rotate=True))).body
        assert report["must_rotate"] == 3
        assert report["held"] == 3
    assert {stored.record.name for stored in lab.view.secrets_exposed()} == {"newer", "unassigned"}
    for name in ("newer", "unassigned"):
        await lab.rotate(name, b"fresh")
    await lab.receipts.record_wipe(node_id)
    report = (await evictions.evict(lab.context(), NODE, Eviction(rotate=True))).body
    assert report["must_rotate"] == 1
    assert report["held"] == 0


@pytest.mark.parametrize("others", [(), ("one more password",)])
async def test_node_eviction_does_not_claim_to_revoke_a_password_missing_from_the_restored_store(
    lab: DispatchLab, others: tuple[str, ...]
) -> None:
    rotating = RotationLab(lab)
    await rotating.initialise()
    rotating.party.result = HookResult(other_passwords=others)
    await begin_incarnation(lab)
    async with connect_with_files(
        lab, rotating.node_id, build_held_file(lab, "db", 2, service="web")
    ):
        await build_lost_versions(lab).resume(lab.context())
    evictions = Evictions(lab.requests, lab.nodes, rotating.scheduled)
    await evictions.evict(lab.context(), "n1", Eviction(rotate=True))
    await run_managers(rotating)
    assert rotating.party.accepted == {rotating.value()} != {b"first"}
    (row,) = (await lab.exposure.of_node(ADMIN, "n1"))["secrets"]
    assert (others[0] if others else "not known whether version 2 was revoked") in row["detail"]


async def test_eviction_report_counts_every_secret_file_found_on_the_node_after_a_restore(
    lab: DispatchLab,
) -> None:
    node_id = await lab.deploy_service("db")
    await begin_incarnation(lab)
    await report_unadmitted(
        lab, node_id, *(build_held_file(lab, "x", 1, lab.entropy.id()) for _ in range(150))
    )
    evictions = Evictions(lab.requests, lab.nodes, reported=lab.presence.lost.list_unissued)
    assert (await evictions.evict(lab.context(), NODE, Eviction(rotate=False))).body["held"] == 150


@pytest.mark.parametrize("is_migration", [False, True])
async def test_report_of_who_received_a_secret_is_marked_incomplete_after_possible_data_loss(
    lab: DispatchLab, is_migration: bool
) -> None:
    await lab.deploy_service("db")
    await begin_incarnation(lab, is_restore=False, is_complete=is_migration)
    await lab.join("new")
    assert (await lab.exposure.of_node(ADMIN, NODE))["incomplete"] is not is_migration
    assert (await lab.exposure.where(ADMIN, "db"))["incomplete"] is not is_migration
    assert not (await lab.exposure.of_node(ADMIN, "new"))["incomplete"]
