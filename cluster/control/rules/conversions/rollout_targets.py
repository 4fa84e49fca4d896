"""Gives each meaning of an old `RolloutTarget.before` its own field, and errors a code. Pure.

Up to store format 8, that one number said four things:

    in a service's rollout    the spec that a waiting task keeps
    in a secret's rollout     any number: the task has yet to be seen working
                              0: it was failing before the secret changed
                              the version that a waiting task keeps
"""

from collections.abc import Iterator

import msgspec

from strongroom.cluster.protocol.ids import VersionNumber
from strongroom.cluster.protocol.notices import read_failure
from strongroom.cluster.store.records.deliveries import RolloutKind, RolloutRecord, RolloutTarget
from strongroom.cluster.store.steps import Replace, Step
from strongroom.cluster.store.view import View


def find_changes(view: View) -> Iterator[tuple[Step, ...]]:
    """Yield a change for each rollout that has old targets."""
    for stored in view.rollouts.intact():
        rollout = stored.record
        targets = tuple(_convert(rollout, target) for target in rollout.targets)
        if targets != rollout.targets:
            yield (Replace(stored, msgspec.structs.replace(rollout, targets=targets)),)


def _convert(rollout: RolloutRecord, target: RolloutTarget) -> RolloutTarget:
    if target.error and target.failure is None:
        target = msgspec.structs.replace(target, failure=read_failure(target.error))
    if (number := target.before) is None:
        return target
    if rollout.what is RolloutKind.SERVICE:
        return msgspec.structs.replace(target, before=None, held_spec=number)
    is_held = target.released_at is None and number not in {0, rollout.before_version}
    return msgspec.structs.replace(
        target,
        before=None,
        held_version=VersionNumber(number) if is_held else None,
        owes_proof=True,
        failed_earlier=number == 0,
    )
