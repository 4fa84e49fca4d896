"""Tasks that open rollouts hold back, and the nodes that a change of a rollout affects."""

from collections.abc import Iterator

import msgspec

from strongroom.cluster.protocol.ids import NodeId, SecretId, ServiceId, VersionNumber
from strongroom.cluster.store.indexes import RolloutHolds, nodes_moved
from strongroom.cluster.store.records.deliveries import (
    EarlierSpec,
    RolloutKind,
    RolloutRecord,
    RolloutState,
    RolloutTarget,
)
from strongroom.cluster.store.records.services import (
    SecretReference,
    ServiceSpec,
    TaskRecord,
    TaskState,
    UpdatePolicy,
    task_id,
)

SECRET, SERVICE = SecretId("db"), ServiceId("web")
ONE, TWO, NEW = NodeId("one"), NodeId("two"), NodeId("new")


def task(node: NodeId) -> TaskRecord:
    return TaskRecord(
        id=task_id(SERVICE, node),
        service_id=SERVICE,
        node_id=node,
        state=TaskState.RUNNING,
        created_at=0.0,
    )


def rotation(rollout_id: str = "r1", **fields: object) -> RolloutRecord:
    """Return a rotation from version 1 that is released to `one` and not to `two`."""
    record = RolloutRecord(
        id=rollout_id,
        what=RolloutKind.ROTATE,
        name="db",
        secret_id=SECRET,
        version=VersionNumber(2),
        targets=(RolloutTarget(SERVICE, ONE, released_at=5.0), RolloutTarget(SERVICE, TWO)),
        started_at=0.0,
        started_by="test",
        policy=UpdatePolicy(canary=1),
        before_version=VersionNumber(1),
    )
    return msgspec.structs.replace(record, **fields)


def held(*rollouts: RolloutRecord) -> list[int | None]:
    """Return the versions that `one`, `two` and a task placed later are held at."""
    holds = RolloutHolds(rollouts)
    return [holds.version(task(node), SECRET) for node in (ONE, TWO, NEW)]


def test_unreleased_tasks_and_newcomers_keep_the_version_before() -> None:
    assert held(rotation()) == [None, 1, 1]
    assert held(rotation(canary_passed=True)) == [None, 1, None]
    assert held(rotation(canary_passed=True, state=RolloutState.PAUSED)) == [None, 1, 1]
    assert RolloutHolds([rotation()]).version(task(TWO), SecretId("other")) is None


def test_a_target_may_keep_a_version_of_its_own() -> None:
    targets = (RolloutTarget(SERVICE, ONE, before=3), RolloutTarget(SERVICE, TWO))
    assert held(rotation(targets=targets)) == [3, 1, 1]


def test_nothing_is_held_by_what_is_over_goes_back_or_has_no_policy() -> None:
    assert held(rotation(finished_at=9.0, state=RolloutState.FINISHED)) == [None] * 3
    assert held(rotation(state=RolloutState.ROLLING_BACK)) == [None] * 3
    assert held(rotation(policy=None)) == [None] * 3


def test_the_end_of_an_older_rollout_does_not_end_the_newer_one() -> None:
    """Both change in one revision, in either order."""
    older, newer = rotation("older"), rotation("newer", before_version=VersionNumber(4))
    over = msgspec.structs.replace(older, finished_at=9.0, state=RolloutState.SUPERSEDED)
    for order in ((over, newer), (newer, over)):
        holds = RolloutHolds([older])
        for record in order:
            holds.put(record)
        assert holds.version(task(TWO), SECRET) == 4
        holds.drop(older)
        assert holds.version(task(TWO), SECRET) == 4
        holds.drop(newer)
        assert holds.version(task(TWO), SECRET) is None


def update(rollout_id: str = "r1", *, references: tuple[SecretReference, ...]) -> RolloutRecord:
    """Return an update from spec 7, which has these references."""
    return rotation(
        rollout_id,
        what=RolloutKind.SERVICE,
        secret_id=None,
        service_id=SERVICE,
        before_version=None,
        before_spec_number=7,
        held_specs=(EarlierSpec(7, ServiceSpec(references=references, uid=1234)),),
    )


def reference(secret_id: SecretId) -> SecretReference:
    return SecretReference(secret_id=secret_id, source="db", target="db")


def test_a_held_spec_counts_with_its_uid_and_its_secrets() -> None:
    holds = RolloutHolds([update(references=(reference(SECRET),))])
    found = holds.spec(task(TWO))
    assert found is not None
    assert found.number == 7
    assert holds.spec(task(ONE)) is None
    assert holds.earlier_uids() == {SERVICE: {1234}}
    assert holds.services_holding(SECRET) == {SERVICE}
    assert holds.services_holding(SecretId("other")) == frozenset()


def test_a_service_is_found_by_the_secrets_it_holds_now() -> None:
    other = SecretId("other")
    holds = RolloutHolds([update(references=(reference(SECRET),))])
    newer = update("newer", references=(reference(other),))
    holds.put(newer)
    assert [holds.services_holding(one) for one in (SECRET, other)] == [frozenset(), {SERVICE}]
    holds.put(msgspec.structs.replace(newer, finished_at=9.0, state=RolloutState.FINISHED))
    assert holds.services_holding(other) == frozenset()


class CountedReferences(tuple[SecretReference, ...]):
    """References that count how often they are iterated."""

    __slots__ = ()
    looks = 0

    def __iter__(self) -> Iterator[SecretReference]:
        CountedReferences.looks += 1
        return super().__iter__()


def test_a_list_of_secrets_looks_at_no_held_spec() -> None:
    """Otherwise many held updates would slow down the lists of all operators."""
    holds = RolloutHolds([update(references=CountedReferences([reference(SECRET)]))])
    CountedReferences.looks = 0
    for number in range(100):
        holds.services_holding(SecretId(f"s{number}"))
    assert holds.services_holding(SECRET) == {SERVICE}
    assert CountedReferences.looks == 0


def test_a_change_concerns_the_nodes_it_releases() -> None:
    before = rotation()
    released = tuple(msgspec.structs.replace(t, released_at=6.0) for t in before.targets)
    assert nodes_moved(before, rotation(targets=released)) == (frozenset({TWO}), False)
    assert nodes_moved(before, rotation(canary_passed=True)) == (frozenset(), True)
    assert nodes_moved(before, rotation(started_by="other")) == (frozenset(), False)
    assert nodes_moved(None, before) == (frozenset({TWO}), True)
    over = rotation(finished_at=9.0, state=RolloutState.FINISHED)
    assert nodes_moved(before, over) == (frozenset({TWO}), True)
