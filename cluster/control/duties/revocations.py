"""Calls hooks to revoke old secret versions, unless a running rotation will do that.

Each hook call is recorded before it is made, and is retried with the same operation id until it
succeeds. `rules.rotations.revocations` decides when a revocation is due. Source:
docs/how-to/hooks.md#owed-revocations.
"""

from collections.abc import Sequence
from dataclasses import dataclass

import msgspec

from strongroom.cluster.control.duties.hook_calls import CallOutcome, CallRequest, HookCaller
from strongroom.cluster.control.duties.reconcile_loop import DutyHolder
from strongroom.cluster.control.policy import Action, Resource
from strongroom.cluster.control.rules.rotations.revocations import with_revocation, with_revoked
from strongroom.cluster.control.rules.rotations.rotation import back_off_s
from strongroom.cluster.hook.contract import HookAction
from strongroom.cluster.protocol.errors import HookFailed, IntegrityError
from strongroom.cluster.protocol.ids import VersionNumber
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.records.secrets import OwedRevocation, RotationStep, SecretRecord
from strongroom.cluster.store.steps import Replace, Step, Write
from strongroom.cluster.store.view import Stored, View


@dataclass(frozen=True, slots=True)
class Revoker:
    """Revokes old secret versions by calling their hooks."""

    holder: DutyHolder
    caller: HookCaller

    async def attempt(self, stored: Stored[SecretRecord], owed: OwedRevocation) -> None:
        """Call a hook once to revoke an old version of the secret in `stored`.

        `owed` is the outstanding revocation, which names the version and the hook. The attempt is
        stored before the call, and the result after it. Raises StaleVersion if the secret was
        changed concurrently.
        """
        secret, attempts = stored.record, owed.attempts + 1
        next_try_at = self.holder.clock.now_s() + back_off_s(attempts)
        begun = msgspec.structs.replace(owed, attempts=attempts, next_try_at=next_try_at)
        request = _call_request(owed)
        steps = [Replace(stored, with_revocation(secret, begun))]
        await self.holder.store.commit(self._write(secret, owed, steps, describe_call(request)))
        try:
            outcome = await self.caller.call(secret, request)
        except (HookFailed, IntegrityError) as error:
            failed = msgspec.structs.replace(
                begun, error=f"{request.action.value}: {error.message}"
            )
            await self.holder.store.update(lambda view: self._record_failure(view, secret, failed))
        else:
            await self.holder.store.update(
                lambda view: self._record_success(view, secret, owed, outcome)
            )

    def _record_failure(
        self, view: View, secret: SecretRecord, failed: OwedRevocation
    ) -> Write | None:
        current = view.secrets.get(secret.id)
        owed = current.record.revocations if current is not None else ()
        if current is None or all(revocation.operation != failed.operation for revocation in owed):
            return None  # abandoned, or primary again
        steps = [Replace(current, with_revocation(current.record, failed))]
        return self._write(secret, failed, steps, describe_result(failed.version, None))

    def _record_success(
        self, view: View, secret: SecretRecord, owed: OwedRevocation, outcome: CallOutcome
    ) -> Write | None:
        current = view.secrets.get(secret.id)
        if current is None:
            return None
        after = with_revoked(
            current.record, owed.version, owed.hook, outcome.revoked, outcome.other_passwords
        )
        steps: list[Step] = [Replace(current, after)]
        rotation = view.rotations.get(owed.operation)
        if rotation is not None and rotation.record.step is RotationStep.DONE:
            # Its error says that the version was not revoked.
            steps.append(Replace(rotation, msgspec.structs.replace(rotation.record, error="")))
        return self._write(secret, owed, steps, describe_result(owed.version, outcome))

    def _write(
        self, secret: SecretRecord, owed: OwedRevocation, steps: Sequence[Step], detail: str
    ) -> Write:
        resource = Resource(Kind.SECRET.value, secret.name)
        detail = f"{owed.operation}: {detail}"
        return self.holder.write(steps, Action.ROTATION_STEP, resource, detail)


def describe_call(request: CallRequest) -> str:
    """Return the audit log's words for a call. A revocation names the version that it revokes."""
    if request.revokes is None:
        return f"hook {request.hook} is told {request.action.value} of version {request.new}"
    return f"hook {request.hook} is told to revoke version {request.revokes}"


def describe_result(version: VersionNumber, outcome: CallOutcome | None) -> str:
    """Return the audit log's words for a revocation's `outcome`, which is None after a failure."""
    if outcome is None:
        return f"version {version} is not revoked"
    result = "is revoked" if outcome.revoked else "has the value of a version in use"
    return f"version {version} {result}"


def _call_request(owed: OwedRevocation) -> CallRequest:
    successor = owed.successor or VersionNumber(0)
    if owed.is_rollback:
        return CallRequest(owed.hook, owed.operation, HookAction.ROLLBACK, owed.version, successor)
    return CallRequest(owed.hook, owed.operation, HookAction.RETIRE, successor, owed.version)
