"""Changing a widely used secret wakes the agent sessions of only those nodes whose files change."""

import pytest

from strongroom.cluster.control.rules.rollouts.rollouts import AT_ONCE, PolicyChange
from strongroom.cluster.dispatcher import affected_nodes as module
from strongroom.cluster.dispatcher.affected_nodes import affected_nodes
from strongroom.cluster.dispatcher.assignments import assignments_of
from strongroom.cluster.protocol.api.secrets import VersionTerms
from strongroom.cluster.protocol.api.service_specs import ReferenceDraft, UpdateDraft
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.store.records.kinds import Kind
from tests.unit.control.rollout_lab import Fleet


@pytest.mark.parametrize("reference", [{}, {"previous": True}, {"version": 1}])
async def test_nodes_are_woken_if_their_files_change(lab, monkeypatch, reference):
    monkeypatch.setattr(module, "FEW_TASKS", 0)
    fleet = Fleet(lab)
    await fleet.set_up(UpdateDraft())
    await lab.create_service(
        "other", references=(ReferenceDraft(source="db", **reference),), uid=21_001,
        constraints=("node.name==n1",),
    )  # fmt: skip
    await fleet.run_placement()
    assigned = {node_id: assignments_of(lab.view, node_id) for node_id in fleet.nodes}
    seen = []

    def compare(change):
        now = {node_id: assignments_of(lab.view, node_id) for node_id in fleet.nodes}
        changed = {node_id for node_id in now if now[node_id] != assigned[node_id]}
        assigned.update(now)
        woken, with_lost = (
            set().union(*(nodes for _, nodes in affected_nodes(lab.view, change, has_lost_files)))
            for has_lost_files in (lambda _: False, lambda _: True)
        )
        if any(record_change.kind is Kind.SECRET for record_change in change.changed):
            seen.append((changed, woken, with_lost))

    async def rotate(change):
        value = SecretBytes(lab.entropy.token(8))
        response = await lab.secrets.rotate(
            lab.context(), "db", value, VersionTerms(overlap_s=5.0), change
        )
        await fleet.run_placement()
        return response.body["rollout"]

    lab.view.subscribe(compare)
    await rotate(PolicyChange(parallelism=1))
    replacing = await rotate(PolicyChange(parallelism=2))
    await fleet.actions.rollback(lab.context(), replacing)
    await rotate(PolicyChange(parallelism=1))
    await rotate(AT_ONCE)
    await fleet.report()
    lab.clock.advance(10.0)
    await fleet.run_placement()
    assert [woken for _, woken, _ in seen] == [changed for changed, _, _ in seen]
    assert all(with_lost == set(fleet.nodes) for _, _, with_lost in seen)
    assert {0, 3} < {len(changed) for changed, _, _ in seen}
