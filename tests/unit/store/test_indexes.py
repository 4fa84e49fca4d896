"""Tests which tasks an unfinished rollout keeps on an old version, and which nodes it affects."""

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


def build_task(node: NodeId) -> TaskRecord:
    return TaskRecord(
        id=task_id(SERVICE, node),
        service_id=SERVICE,
        node_id=node,
        state=TaskState.RUNNING,
        created_at=0.0,
    )


def build_rotation(rollout_id: str = "r1", **fields: object) -> RolloutRecord:
    """Return a rollout that has replaced version 1 of a secret on node ONE, but not yet on TWO."""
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


def list_held_versions(*rollouts: RolloutRecord) -> list[int | None]:
    """Return which old secret version each of three nodes must keep during these rollouts.

    The nodes are `ONE`, `TWO` and `NEW`, in that order. None means that the node keeps no old
    version.
    """
    holds = RolloutHolds(rollouts)
    return [holds.version(build_task(node), SECRET) for node in (ONE, TWO, NEW)]


def test_tasks_keep_the_old_secret_version_until_the_rollout_reaches_them() -> None:
    assert list_held_versions(build_rotation()) == [None, 1, 1]
    assert list_held_versions(build_rotation(canary_passed=True)) == [None, 1, None]
    assert list_held_versions(build_rotation(canary_passed=True, state=RolloutState.PAUSED)) == [
        None,
        1,
        1,
    ]
    assert RolloutHolds([build_rotation()]).version(build_task(TWO), SecretId("other")) is None


def test_rollout_can_keep_different_tasks_on_different_old_versions() -> None:
    targets = (RolloutTarget(SERVICE, ONE, held_version=3), RolloutTarget(SERVICE, TWO))
    assert list_held_versions(build_rotation(targets=targets)) == [3, 1, 1]


def test_only_a_staged_rollout_in_progress_keeps_tasks_on_the_previous_secret_version() -> None:
    assert (
        list_held_versions(build_rotation(finished_at=9.0, state=RolloutState.FINISHED))
        == [None] * 3
    )
    assert list_held_versions(build_rotation(state=RolloutState.ROLLING_BACK)) == [None] * 3
    assert list_held_versions(build_rotation(policy=None)) == [None] * 3


def test_ending_a_superseded_rollout_does_not_end_its_successor() -> None:
    """One transaction can end a rollout and start the next. The in-memory index of rollouts may see
    these changes in either order, and must keep the new rollout in both cases.
    """
    older, newer = build_rotation("older"), build_rotation("newer", before_version=VersionNumber(4))
    over = msgspec.structs.replace(older, finished_at=9.0, state=RolloutState.SUPERSEDED)
    for order in ((over, newer), (newer, over)):
        holds = RolloutHolds([older])
        for record in order:
            holds.put(record)
        assert holds.version(build_task(TWO), SECRET) == 4
        holds.drop(older)
        assert holds.version(build_task(TWO), SECRET) == 4
        holds.drop(newer)
        assert holds.version(build_task(TWO), SECRET) is None


def build_update(
    rollout_id: str = "r1", *, references: tuple[SecretReference, ...]
) -> RolloutRecord:
    """Return an unfinished rollout of a service update; `references` are its former secrets."""
    return build_rotation(
        rollout_id,
        what=RolloutKind.SERVICE,
        secret_id=None,
        service_id=SERVICE,
        before_version=None,
        before_spec_number=7,
        held_specs=(EarlierSpec(7, ServiceSpec(references=references, uid=1234)),),
    )


def build_reference(secret_id: SecretId) -> SecretReference:
    return SecretReference(secret_id=secret_id, source="db", target="db")


def test_previous_secrets_of_a_service_count_as_in_use_during_a_rolling_update() -> None:
    holds = RolloutHolds([build_update(references=(build_reference(SECRET),))])
    found = holds.spec(build_task(TWO))
    assert found is not None
    assert found.number == 7
    assert holds.spec(build_task(ONE)) is None
    assert holds.earlier_uids() == {SERVICE: {1234}}
    assert holds.services_holding(SECRET) == {SERVICE}
    assert holds.services_holding(SecretId("other")) == frozenset()


def test_finished_or_superseded_service_update_no_longer_keeps_old_secrets_in_use() -> None:
    other = SecretId("other")
    holds = RolloutHolds([build_update(references=(build_reference(SECRET),))])
    newer = build_update("newer", references=(build_reference(other),))
    holds.put(newer)
    assert [holds.services_holding(secret_id) for secret_id in (SECRET, other)] == [
        frozenset(),
        {SERVICE},
    ]
    holds.put(msgspec.structs.replace(newer, finished_at=9.0, state=RolloutState.FINISHED))
    assert holds.services_holding(other) == frozenset()


class CountedReferences(tuple[SecretReference, ...]):
    """A tuple of a service's secret references that counts how often it is iterated over."""

    __slots__ = ()
    looks = 0

    def __iter__(self) -> Iterator[SecretReference]:
        CountedReferences.looks += 1
        return super().__iter__()


def test_finding_secrets_in_use_by_rollouts_does_not_scan_service_definitions() -> None:
    """Listing secrets checks, for each secret, whether a service in mid-update still uses it. If
    each check searched those services' old settings, the listing would be slow while many updates
    run.
    """
    holds = RolloutHolds([build_update(references=CountedReferences([build_reference(SECRET)]))])
    CountedReferences.looks = 0
    for number in range(100):
        holds.services_holding(SecretId(f"s{number}"))
    assert holds.services_holding(SECRET) == {SERVICE}
    assert CountedReferences.looks == 0


def test_rollout_step_affects_only_nodes_that_start_or_stop_waiting_for_their_turn() -> None:
    before = build_rotation()
    released = tuple(msgspec.structs.replace(t, released_at=6.0) for t in before.targets)
    assert nodes_moved(before, build_rotation(targets=released)) == (frozenset({TWO}), False)
    assert nodes_moved(before, build_rotation(canary_passed=True)) == (frozenset(), True)
    assert nodes_moved(before, build_rotation(started_by="other")) == (frozenset(), False)
    assert nodes_moved(None, before) == (frozenset({TWO}), True)
    over = build_rotation(finished_at=9.0, state=RolloutState.FINISHED)
    assert nodes_moved(before, over) == (frozenset({TWO}), True)
