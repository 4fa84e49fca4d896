"""Tests large rollouts, which store each step as a separate small record."""

import pytest
from msgspec.structs import replace

from strongroom.cluster.control.duties.sweep import overdue
from strongroom.cluster.control.rules.rollouts.rollouts import PolicyChange
from strongroom.cluster.control.rules.rollouts.windows import COLLECT_S
from strongroom.cluster.protocol.api.service_specs import UpdateDraft
from strongroom.cluster.protocol.errors import IntegrityError, StaleVersion
from strongroom.cluster.store import batch, rollout_journal
from strongroom.cluster.store.indexes import nodes_moved
from strongroom.cluster.store.records.deliveries import RolloutState, TargetState
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.records.members import NodeState, NodeStatusRecord
from strongroom.cluster.store.records.services import MountedVersion, TaskStatusRecord
from strongroom.cluster.store.rollout_journal import FEW_TARGETS, step_id
from strongroom.cluster.store.steps import Create, Replace, Write
from tests.harness.components.stores import build_node_record, open_sqlite_store
from tests.slow.bench.counting import CountingEngine
from tests.unit.control.lab import ADMIN, MANAGER, ControlLab, build_service_draft
from tests.unit.control.rollout_lab import Fleet

GROUP = 20
COUNT = FEW_TARGETS + GROUP


class LargeFleet(Fleet):
    """A test cluster with many nodes, which receive a new secret version in groups of `GROUP`
    nodes.
    """

    async def begin(self, count=COUNT):
        self.nodes = [f"n{number:04}" for number in range(count)]
        ready = {"state": NodeState.READY, "manager_id": MANAGER, "session_id": "s", "since": 0.0}
        statuses = [NodeStatusRecord(id=node_id, **ready) for node_id in self.nodes]
        nodes = [replace(build_node_record(node_id), serials=("1",)) for node_id in self.nodes]
        await self.write_all([*nodes, *statuses])
        await self.lab.create_secret("db")
        draft = build_service_draft("app", "db", global_=True, update=UpdateDraft())
        await self.lab.services.create(self.lab.context(), draft)
        await self.run_placement()
        await self.report_files(self.nodes)
        await self.run_placement()
        self.id = await self.rotate(PolicyChange(parallelism=GROUP))
        self.lab.view.subscribe(self.duty._concerns)
        return self

    @property
    def record(self):
        return self.rollout(self.id)

    async def write_all(self, records):
        for start in range(0, len(records), 100):
            some = records[start : start + 100]
            found = [(self.lab.view.table(record.kind).get(record.id), record) for record in some]
            steps = [Create(new) if old is None else Replace(old, new) for old, new in found]
            await self.lab.store.commit(Write(tuple(steps)))

    async def report_files(self, nodes):
        db = self.lab.view.secret_by_name("db").record.id
        await self.write_all([
            TaskStatusRecord(
                id=self.task(node_id).id, spec_number=1, at=0.0,
                mounted=(MountedVersion(db, self.get_assigned_version(node_id), 0.0),),
            )
            for node_id in nodes
        ])  # fmt: skip

    def list_released_nodes(self):
        return [
            target.node_id for target in self.record.targets if target.state is TargetState.RELEASED
        ]

    async def complete_group(self):
        await self.report_files(self.list_released_nodes())
        await self.duty.round()

    async def finish(self):
        for _ in range(len(self.nodes) // GROUP):
            await self.complete_group()


@pytest.fixture
async def large(lab):
    return await LargeFleet(lab).begin()


async def measure_group_cost(directory, seed, count):
    """Roll out a new secret version to `count` nodes in groups, and measure one step: moving on
    from the second group to the third. Return that step's counters, such as store transactions and
    bytes written.
    """
    directory.mkdir()
    async with open_sqlite_store(directory, seed) as stores:
        engine = CountingEngine(stores.engine)
        lab = ControlLab(stores, await stores.open("m1", engine=engine))
        await lab.initialise()
        fleet = await LargeFleet(lab).begin(count)
        await fleet.complete_group()
        await fleet.report_files(fleet.list_released_nodes())
        other, woken = await stores.open("m2", "b2"), set()

        def wake(change):
            for update in change.changed:
                if update.kind is Kind.ROLLOUT:
                    woken.update(nodes_moved(update.before, update.after)[0])

        other.view.subscribe(wake)
        with engine.counting() as counts:
            await fleet.duty.round()
            await other.view.wait_for(lab.view.revision, 5.0)
        assert woken == set(fleet.list_released_nodes()) == set(fleet.nodes[2 * GROUP : 3 * GROUP])
        assert other.view.rollouts[fleet.id].record == fleet.record
        return counts


async def test_cost_of_updating_one_group_of_nodes_does_not_grow_with_cluster_size(tmp_path, seed):
    small = await measure_group_cost(tmp_path / "small", seed, COUNT)
    large = await measure_group_cost(tmp_path / "large", seed, 5 * COUNT)
    assert large.transactions == 1, "the step and its audit link"
    assert large.operations == 2, "the step and its audit link"
    assert large.written_bytes <= min(small.written_bytes + 100, 1_000 + 2 * GROUP * 100)
    assert large.opened == small.opened == 1
    assert large.work <= 1.05 * small.work


async def test_rollout_saves_progress_reports_from_nodes_in_batches(large):
    steps, (*early, late) = large.record.steps, large.list_released_nodes()
    for node_id in early:
        await large.report_files([node_id])
        await large.duty.round()
    assert large.record.steps == steps
    assert large.duty._rollouts.next_look_s() <= COLLECT_S
    large.lab.clock.advance(COLLECT_S)
    await large.duty.round()
    assert large.record.steps == steps + 1
    assert large.list_released_nodes() == [late]
    await large.complete_group()
    assert large.record.steps == steps + 2
    assert len(large.list_released_nodes()) == GROUP


async def test_new_leader_resumes_a_rollout_from_its_stored_steps(large, stores):
    await large.complete_group()
    await large.complete_group()
    assert len(large.lab.view.rollout_steps) >= 3
    later = LargeFleet(ControlLab(stores, await stores.open("m2", "b2")))
    later.nodes, later.id = large.nodes, large.id
    later.lab.view.subscribe(later.duty._concerns)
    assert later.record == large.record
    assert later.list_assigned_versions() == [1] * (COUNT - 3 * GROUP) + [2] * 3 * GROUP
    await later.finish()
    assert later.record.state is RolloutState.FINISHED
    assert {target.state for target in later.record.targets} == {TargetState.DONE}
    await later.lab.store.commit(Write(tuple(overdue(later.lab.view, 0.0, 0.0))))
    assert len(later.lab.view.rollout_steps) == 0
    assert (await stores.open("m3", "b3")).view.rollouts[large.id].record == later.record


@pytest.mark.threat("T-177")
@pytest.mark.control("T-177", without="cluster/store/rollout_journal.py::next_step_id")
async def test_outdated_copy_of_a_rollout_cannot_overwrite_the_stored_progress(large, monkeypatch):
    """Otherwise a manager that pauses a rollout using a stale copy of its record would overwrite
    newer progress, and the cluster would forget which nodes were already updated.
    """
    stale = large.lab.view.rollouts[large.id]
    await large.complete_group()
    pause = Write((Replace(stale, replace(stale.record, state=RolloutState.PAUSED)),))
    with pytest.raises(StaleVersion):
        await large.lab.store.commit(pause)
    monkeypatch.setattr(batch, "next_step_id", lambda _: None)
    await large.lab.store.commit(pause)
    assert large.record.state is RolloutState.PAUSED


@pytest.mark.threat("T-177")
async def test_large_rollout_can_be_paused_resumed_and_rolled_back(large):
    view, store = large.lab.view, large.lab.store
    await large.complete_group()
    stale = view.rollouts[large.id]
    steps = view.rollout_steps.write(stale, replace(stale.record, rested_since=1.0))
    await large.actions.pause(large.lab.context(), large.id)
    with pytest.raises(StaleVersion):
        await store.commit(Write(tuple(steps)))
    await large.complete_group()
    assert large.list_assigned_versions().count(2) == 2 * GROUP
    await large.actions.resume(large.lab.context(), large.id)
    await large.duty.round()
    assert large.list_assigned_versions().count(2) == 3 * GROUP
    await large.actions.rollback(large.lab.context(), large.id)
    await large.duty.round()
    assert set(large.list_assigned_versions()) == {1}
    await large.report_files(large.list_released_nodes()[:GROUP])
    large.lab.clock.advance(COLLECT_S)
    await large.duty.round()
    assert large.record.state is RolloutState.ROLLING_BACK
    await large.complete_group()
    assert large.record.state is RolloutState.ROLLED_BACK


async def test_polling_a_rollout_can_return_only_the_changes_since_the_last_poll(
    large, monkeypatch
):
    seen = large.status.inspect(ADMIN, large.id)
    await large.complete_group()
    whole = large.status.inspect(ADMIN, large.id)
    changes = large.status.inspect(ADMIN, large.id, seen["step"])
    assert "places" not in whole
    assert whole["step"] > seen["step"]
    assert changes["places"] == list(range(2 * GROUP))
    assert changes == whole | {
        "places": changes["places"],
        "targets": whole["targets"][: 2 * GROUP],
    }
    assert seen["targets"][2 * GROUP :] == whole["targets"][2 * GROUP :]
    assert large.status.inspect(ADMIN, large.id, whole["step"] + 1) == whole
    # After many steps the record includes them, and what they changed is no longer known.
    monkeypatch.setattr(rollout_journal, "MAX_STEPS", large.record.steps)
    await large.complete_group()
    again = large.status.inspect(ADMIN, large.id, whole["step"])
    assert again["step"] == whole["step"] + 1
    assert len(again["targets"]) == COUNT
    assert len([*large.lab.view.rollout_steps.unneeded()]) == large.record.steps


@pytest.mark.threat("T-177")
async def test_damaged_rollout_step_raises_integrity_error(large, stores):
    await large.complete_group()
    key = stores.key(Kind.ROLLOUT_STEP, step_id(large.id, large.record.steps))
    await stores.put_raw(key, (await stores.entry(key)).value[:-1])
    restarted = await stores.open("m2", "b2")
    with pytest.raises(IntegrityError):
        restarted.view.holds.earlier_uids()
