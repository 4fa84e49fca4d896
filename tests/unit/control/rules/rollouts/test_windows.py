"""Advancing a rollout incrementally gives the same result as evaluating all of its targets."""

import random
from collections import Counter

from msgspec.structs import replace

from strongroom.cluster.control.rules.rollouts import rollouts
from strongroom.cluster.control.rules.rollouts.progress import begin_rollback, due_s, step
from strongroom.cluster.control.rules.rollouts.rollouts import facts_of
from strongroom.cluster.control.rules.rollouts.target_states import released
from strongroom.cluster.control.rules.rollouts.windows import Changed, RolloutWindow
from strongroom.cluster.protocol.notices import (
    COMMAND_RUNS,
    RESTART_FAILED,
    RESTARTING,
    read_notice,
)
from strongroom.cluster.store.records.deliveries import RolloutState, TargetState
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.records.members import Level, NodeState, NodeStatusRecord, TeamRecord
from strongroom.cluster.store.records.services import (
    FailureAction,
    Health,
    MountedVersion,
    SecretReference,
    ServiceRecord,
    ServiceSpec,
    TaskRecord,
    TaskState,
    TaskStatusRecord,
    UpdatePolicy,
    task_id,
)
from strongroom.cluster.store.view import Stored
from tests.harness.components.stores import (
    build_cluster_record,
    build_node_record,
    build_secret_record,
    build_store_view,
)

NODES = [f"n{number:02}" for number in range(14)]
SERVICES = ["a-own", "b-foreign", "c-own"]
NOTICES = [""] * 4 + [RESTARTING, COMMAND_RUNS]
RUNS, ROUNDS = 60, 40


class RandomRollout:
    """A randomly generated rollout in an in-memory cluster, for randomised tests. Each call of
    `change` simulates events such as agent reports and node failures.
    """

    def __init__(self, draw):
        self.draw, self.now_s, self.changed = draw, 10.0, Changed()
        self.view = build_store_view(build_cluster_record(), *map(build_node_record, NODES))
        self.view.subscribe(lambda change: self.changed.add(change.changed))
        policy = UpdatePolicy(
            parallelism=draw.choice([0, 1, 3, 3]), canary=draw.choice([0, 0, 2, 5]),
            delay_s=draw.choice([0, 1]), monitor_s=draw.choice([0, 1]), patience_s=6,
            on_failure=draw.choice([*FailureAction, FailureAction.CONTINUE]),
        )  # fmt: skip
        self.spec = ServiceSpec(
            references=(SecretReference("db", "db", "db"),),
            update=draw.choice([policy] * 5 + [UpdatePolicy(patience_s=2)] * 2),
            health=draw.choice([None, None, Health(process=True)]),
        )
        self.put(TeamRecord(
            id="blue", members={}, groups={}, created_at=0.0,
            grants={"team=blue": Level.CONTROL, "shared=yes": Level.USE},
        ))  # fmt: skip
        for name in SERVICES:
            self.put(self.service(name))
        for name in NODES:
            self.set_node(name, draw.choice([NodeState.READY] * 8 + [NodeState.DOWN]))
            for service in SERVICES[:2]:
                if draw.random() < 0.8:
                    self.place(service, name)
        db = replace(
            build_secret_record("db", 1, 2), labels={"shared": "yes"}, updated_at=self.now_s
        )
        db = replace(db, versions=(replace(db.versions[0], left_turn=1), db.primary))
        self.put(replace(db, owner_decides=draw.random() < 0.5))
        if draw.random() < 0.7:
            self.put(
                rollouts.create_for_rotation(
                    self.view, build_secret_record("db", 1), self.secret, "r", "test"
                )
            )
        else:
            before = self.view.services[SERVICES[0]].record
            after = replace(before, spec=replace(before.spec, uid=7), spec_number=2)
            self.put(after)
            self.put(rollouts.create_for_update(self.view, before, after, "r", "test"))

    @property
    def secret(self):
        return self.view.secrets["db"].record

    @property
    def rollout(self):
        return self.view.rollouts["r"].record

    def put(self, record):
        self.view.publish(1, self.view.put(Stored(record, 1, 1)))

    def service(self, name):
        spec = replace(self.spec, labels={"team": "blue"} if "foreign" in name else {})
        return ServiceRecord(id=name, name=name, spec=spec, created_at=0.0, updated_at=10.0)

    def set_node(self, name, state):
        self.put(NodeStatusRecord(id=name, state=state, manager_id="m", session_id="s", since=0.0))

    def place(self, service, name):
        self.put(TaskRecord(
            id=task_id(service, name), service_id=service, node_id=name,
            state=TaskState.RUNNING, created_at=0.0,
        ))  # fmt: skip

    def report(self, target, notice="", **fields):
        back = self.rollout.state is RolloutState.ROLLING_BACK and self.rollout.secret_id
        self.put(TaskStatusRecord(
            id=task_id(target.service_id, target.node_id), spec_number=2, at=self.now_s,
            mounted=(MountedVersion("db", 1 if back else 2, 0.0),), **{"healthy": True, **fields},
            notice_codes=read_notice(notice).codes,
        ))  # fmt: skip

    def change(self):
        """Simulate one random step of a rollout. Each task that is being updated reports its status
        with a probability of 70 %. Then at most one other event occurs, such as a node going down
        or a health check failing.
        """
        draw, rollout = self.draw, self.rollout
        self.now_s += draw.choice([0, 0.5, 1])
        for target in rollout.targets:
            if target.state is TargetState.RELEASED and draw.random() < 0.7:
                self.report(target, notice=draw.choice(NOTICES))
        service, name = draw.choice(SERVICES), draw.choice(NODES)
        target = draw.choice(rollout.targets)
        failed = TargetState.FAILED
        events = [
            lambda: self.set_node(name, draw.choice(list(NodeState))),
            lambda: self.set_node(name, NodeState.READY),
            lambda: self.place(service, name),
            lambda: self.view.publish(1, self.view.drop(Kind.TASK, task_id(service, name))),
            lambda: self.report(target, **draw.choice([{"healthy": False}, {"error": "full"}, {}])),
            lambda: self.report(target, notice=draw.choice([RESTART_FAILED, "", ""])),
        ]
        rare = [
            lambda: self.put(replace(self.secret, owner_decides=not self.secret.owner_decides)),
            lambda: self.put(replace(self.service(SERVICES[1]), spec=ServiceSpec())),
            lambda: self.view.publish(1, self.view.drop(Kind.TEAM, "blue")),
        ]
        if rollout.policy is not None and rollout.state is RolloutState.RUNNING:
            rare += [lambda: self.put(begin_rollback(rollout, (), self.now_s))]
        if rollout.state is RolloutState.PAUSED:
            again = [released(t, self.now_s) if t.state is failed else t for t in rollout.targets]
            resumed = replace(rollout, state=RolloutState.RUNNING, targets=tuple(again))
            events += [lambda: self.put(resumed)]
        draw.choice(rare if draw.random() < 0.06 else [*events, lambda: None])()


def test_advancing_a_rollout_incrementally_gives_the_same_result_as_a_full_evaluation(seed):
    ways = Counter()
    for run in range(RUNS):
        world, window = RandomRollout(random.Random(seed + run)), None
        for _ in range(ROUNDS):
            rollout, now_s = world.rollout, world.now_s
            facts = facts_of(world.view, SERVICES)
            changed, world.changed = world.changed, Changed()
            expected, found = step(rollout, facts, now_s), None
            if window is not None and window.is_valid(rollout, changed, world.view, 0.0):
                if world.draw.random() < 0.3 and window.postpone(changed, now_s, 0.0) is not None:
                    ways["postponed"] += 1
                    world.change()
                    continue
                found = window.step(rollout, changed, facts, now_s, 0.0)
            ways["all" if found is None else "window"] += 1
            if found is not None:
                assert found == expected, f"run {run}"
                assert window.due_s == due_s(expected, now_s)
            elif expected.finished_at is not None:
                break
            else:
                is_same = expected.state is rollout.state
                window = RolloutWindow(expected, facts, now_s, 0.0) if is_same else None
            world.put(expected)
            world.change()
    assert ways["window"] > 2 * ways["all"]
    assert ways["postponed"] > RUNS / 3
