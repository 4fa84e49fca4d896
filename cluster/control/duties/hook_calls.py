"""Passes a secret's values to a hook, and converts the hook's result for the store."""

from dataclasses import dataclass
from typing import Final

import structlog

from strongroom.cluster.control.duties.reconcile_loop import DutyHolder
from strongroom.cluster.control.operations.hook_values import open_older, open_version, wipe
from strongroom.cluster.control.rules.rotations.revocations import active_versions
from strongroom.cluster.hook.contract import HookAction, HookCall
from strongroom.cluster.hook.hooks import Hooks
from strongroom.cluster.protocol.errors import HookFailed
from strongroom.cluster.protocol.ids import VersionNumber
from strongroom.cluster.store.records.secrets import HookCheck, Revoked, SecretRecord

log = structlog.get_logger(__name__)

CUSTOM_HOOK: Final = "a custom hook reports only its success"


@dataclass(frozen=True, slots=True)
class CallRequest:
    """The arguments for a hook call, with version numbers in place of the secret values."""

    hook: str
    operation: str
    action: HookAction
    new: VersionNumber
    previous: VersionNumber

    @property
    def revokes(self) -> VersionNumber | None:
        """The version that the call revokes, or None."""
        return {HookAction.RETIRE: self.previous, HookAction.ROLLBACK: self.new}.get(self.action)


@dataclass(frozen=True, slots=True)
class CallOutcome:
    """The result of a successful call of a hook; all fields are empty if the call was skipped."""

    check: HookCheck | None = None
    revoked: Revoked | None = None
    other_passwords: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class HookCaller:
    """Calls hooks on the manager that runs the rotation duty."""

    holder: DutyHolder
    hooks: Hooks

    async def call(self, secret: SecretRecord, request: CallRequest) -> CallOutcome:
        """Call a secret's hook, and return the outcome.

        A revocation is skipped if a version in use has the same value, because both versions would
        stop working. That can happen if an operator stores an old password again.

        Raises HookFailed if the call fails, and IntegrityError if a stored value is damaged.
        """
        call = self._build_call(secret, request)
        try:
            if self._is_value_in_use(secret, request, call):
                return CallOutcome()
            result = await self.hooks.call(request.hook, call)
        except HookFailed as error:
            log.warning(
                "rotation.hook_failed",
                secret=secret.name,
                operation=request.operation,
                action=request.action.value,
                reason=error.message,
            )
            raise
        finally:
            wipe(call.new, call.previous, *call.active)
        check = HookCheck(result.checked, result.not_checked_reason)
        if not self.hooks.is_built_in(request.hook):
            check = HookCheck(checked=False, reason=CUSTOM_HOOK)
        revoked = Revoked(self.holder.clock.now_s(), check, result.open_sessions)
        return CallOutcome(check, revoked, result.other_passwords or ())

    def _build_call(self, secret: SecretRecord, request: CallRequest) -> HookCall:
        store, view = self.holder.store, self.holder.store.view
        valid = active_versions(view, secret, request.hook, self.holder.clock.now_s())
        others = (number for number in valid if number not in {request.new, request.previous})
        rotation = view.rotations.get(request.operation)
        return HookCall(
            operation=request.operation,
            action=request.action,
            secret=secret.name,
            new=open_version(store, secret, request.new),
            previous=open_version(store, secret, request.previous),
            active=open_older(store, secret, others),
            is_urgent=rotation is not None and rotation.record.overlap_s == 0,
        )

    def _is_value_in_use(self, secret: SecretRecord, request: CallRequest, call: HookCall) -> bool:
        if request.revokes is None:
            return False
        revoked = call.previous if request.action is HookAction.RETIRE else call.new
        primary = open_version(self.holder.store, secret, secret.primary.number)
        try:
            return revoked.value is not None and any(
                credential.value == revoked.value for credential in (primary, *call.active)
            )
        finally:
            wipe(primary)
