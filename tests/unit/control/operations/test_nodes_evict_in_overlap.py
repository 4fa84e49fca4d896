"""Tests `node evict --rotate` for secrets with a rotation hook, whose old password normally stays
valid for a while.
"""

from operator import itemgetter
from typing import Any

import msgspec
import pytest

from strongroom.cluster.control.operations.nodes import Evictions
from strongroom.cluster.hook.contract import HookAction, HookResult
from strongroom.cluster.protocol.api.exposure import Eviction
from strongroom.cluster.protocol.api.rotations import ScheduleDraft
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.store.records.members import NodeState
from tests.harness.components.stores import StoreFixture
from tests.unit.control.duties.rotation_steps import (
    HOUR_S,
    add_task,
    rotate_with_overlap,
    rotate_without_node,
)
from tests.unit.control.lab import ADMIN
from tests.unit.control.operations.deliveries import deliver
from tests.unit.control.rotation_lab import RotationLab
from tests.unit.dispatcher.lab import DispatchLab


@pytest.fixture
async def rotating(stores: StoreFixture) -> RotationLab:
    """A test cluster whose node `n1` has received version 1 of the secret `db`. The secret has a
    rotation hook, and a replaced version stays valid for one hour.
    """
    lab = DispatchLab(stores, await stores.open("m1"))
    await lab.initialise()
    rotating = RotationLab(lab)
    await rotating.initialise()
    await lab.write(msgspec.structs.replace(rotating.secret, overlap_s=HOUR_S, keep=0))
    await deliver(lab, rotating.node_id)
    return rotating


async def evict(rotating: RotationLab, moves: int = 14, step_s: float = 0.0) -> dict[str, Any]:
    """Evict the node `n1` as compromised, and run the background jobs `moves` times to rotate its
    secret `db`. Return that secret's entry in the node's exposure report, which says whether it
    still needs rotating.
    """
    lab = rotating.control
    evictions = Evictions(lab.requests, lab.nodes, rotating.scheduled)
    await evictions.evict(lab.context(), "n1", Eviction(rotate=True))
    duty = rotating.duty()
    for _ in range(moves):
        await duty.round()
        await lab.run_rounds(lab.duty())
        lab.clock.advance(step_s)
    (row,) = (await lab.exposure.of_node(ADMIN, "n1"))["secrets"]
    return row


@pytest.mark.parametrize("moves", [0, 2, 3, 6])
async def test_eviction_revokes_every_password_that_the_node_had(rotating: RotationLab, moves: int):
    """A node is evicted because it is compromised, so its passwords must stop working without the
    usual grace period. If a rotation is in progress, the node may know both the old and the new
    password, and both must be revoked.
    """
    await rotating.start()
    await rotating.carry_out(moves)
    await deliver(rotating.control, rotating.node_id)
    stolen = {b"first", rotating.value()}
    assert (await evict(rotating))["outcome"] == "nothing to do"
    assert rotating.party.accepted == {rotating.value()}
    assert rotating.value() not in stolen


async def test_eviction_reports_a_rotation_as_unfinished_if_the_old_password_cannot_be_revoked(
    rotating: RotationLab,
):
    rotating.party.refuses.add(HookAction.RETIRE)
    row = await evict(rotating)
    assert row["outcome"] == "rotating"
    assert row["versions"] == [1]
    assert rotating.value(1) == b"first"


async def test_secret_stays_flagged_as_compromised_while_the_leaked_password_is_not_revoked(
    rotating: RotationLab,
):
    rotating.party.refuses.add(HookAction.RETIRE)
    await evict(rotating)
    assert "version 1" in rotating.control.secrets.inspect(ADMIN, "db")["must_rotate"]


async def test_eviction_reports_that_a_secret_still_needs_rotating_if_its_rotation_fails(
    rotating: RotationLab,
):
    rotating.party.locks_out = True
    row = await evict(rotating)
    assert row["outcome"] == "must be rotated"
    assert row["is_primary"] is True


async def test_eviction_ends_the_overlap_period_of_an_old_version_that_the_node_had(
    rotating: RotationLab,
):
    await rotating.control.set_node_state(rotating.node_id, NodeState.DOWN)
    await rotating.start()
    duty = rotating.duty()
    for _ in range(6):
        await duty.round()
    assert rotating.party.accepted == {b"first", rotating.value(2)}
    assert (await evict(rotating))["outcome"] == "nothing to do"
    assert rotating.party.accepted == {rotating.value(2)}


async def test_manual_rotation_gives_a_compromised_version_no_overlap_period(rotating: RotationLab):
    lab = rotating.control
    await rotating.scheduled.remove_schedule(lab.context(), "db", hook=True)
    await evict(rotating, moves=0)
    await lab.secrets.rotate(lab.context(), "db", SecretBytes(b"by hand"))
    await lab.run_rounds(lab.duty())
    assert lab.secrets.inspect(ADMIN, "db")["must_rotate"], "it is owed to the former hook"
    await rotating.scheduled.abandon_revocation(lab.context(), "db", 1)
    assert lab.secrets.inspect(ADMIN, "db")["must_rotate"] == ""


async def test_eviction_says_that_a_secret_must_be_rotated_if_a_leaked_password_may_still_work(
    rotating: RotationLab,
) -> None:
    await rotate_with_overlap(rotating)
    lab = rotating.control
    await rotating.scheduled.give_up(lab.context(), "db")
    await rotating.scheduled.abandon_revocation(lab.context(), "db", 1)
    await deliver(lab, rotating.node_id)
    rotating.party.result = HookResult(other_passwords=("one more password",))
    assert (await evict(rotating))["outcome"] == "must be rotated"


@pytest.mark.parametrize(
    ("first_version", "outcome"), [(1, "nothing to do"), (1_000, "must be rotated")]
)
async def test_eviction_assumes_that_untracked_passwords_leaked_only_in_a_restored_cluster(
    rotating: RotationLab, first_version: int, outcome: str
) -> None:
    """A rotation hook may report that the account has a password that the store does not know.
    After a restore, that password may date from after the backup, so the evicted node may have it.
    """
    lab = rotating.control
    await lab.write(msgspec.structs.replace(lab.store.cluster, first_version=first_version))
    rotating.party.result = HookResult(other_passwords=("one more password",))
    assert (await evict(rotating))["outcome"] == outcome


@pytest.mark.parametrize("hook", ["", "other", None])
async def test_eviction_warns_if_the_hook_needed_to_revoke_a_password_was_removed_or_replaced(
    rotating: RotationLab, hook: str | None
) -> None:
    """Only the rotation hook that set a password can revoke it. If the secret no longer has that
    hook, the evicted node's password still works, and the operator must be told.

    In the case `hook=None`, the hook is removed together with the secret's rotation schedule.
    """
    lab = rotating.control
    await rotate_with_overlap(rotating)
    await deliver(lab, rotating.node_id)
    if hook is None:
        await rotating.scheduled.remove_schedule(lab.context(), "db", hook=True)
        await lab.secrets.rotate(lab.context(), "db", SecretBytes(b"by hand"))
    else:
        await rotating.scheduled.set_schedule(lab.context(), "db", ScheduleDraft(hook=hook))
    row = await evict(rotating)
    assert row["outcome"] == "must be rotated"
    assert row["versions"] == [2]
    assert "no longer has hook party" in row["detail"]
    assert b"first" not in rotating.party.accepted
    (*_, newest) = sorted(
        (await lab.exposure.of_node(ADMIN, "n1"))["receipts"], key=itemgetter("version")
    )
    assert newest["version"] == 2
    assert newest["revocation_owed"] is True


async def test_stolen_password_is_revoked_although_no_task_has_the_new_one(rotating: RotationLab):
    await rotating.control.set_node_state(await add_task(rotating), NodeState.DOWN)
    await rotate_without_node(rotating)
    await evict(rotating)
    assert rotating.party.accepted == {rotating.value(2)}
