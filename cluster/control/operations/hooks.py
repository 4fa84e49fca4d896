"""Lists and tests a manager's hooks. Source: docs/how-to/hooks.md."""

from contextlib import suppress
from dataclasses import dataclass

import msgspec

from strongroom.cluster.control.operations.hook_values import open_older, open_version, wipe
from strongroom.cluster.control.operations.secrets import SECRETS
from strongroom.cluster.control.policy import Action, Principal, Resource, authorize, hook_of
from strongroom.cluster.control.requests import Decision, RequestContext, Requests, Result
from strongroom.cluster.control.rules.recovery import restored
from strongroom.cluster.control.rules.rotations import revocations, rotation
from strongroom.cluster.hook.contract import Credential, SqlMissing
from strongroom.cluster.hook.hooks import Hooks
from strongroom.cluster.host.system import Entropy
from strongroom.cluster.protocol import errors
from strongroom.cluster.protocol.api import hooks as api
from strongroom.cluster.protocol.ids import SecretId, check_name
from strongroom.cluster.store.records.secrets import RotationStep, SecretRecord
from strongroom.cluster.store.sealed_store import SealedStore
from strongroom.cluster.store.steps import Replace, Step, Write
from strongroom.cluster.store.view import Stored, View


@dataclass(frozen=True, slots=True)
class HookChecks:
    """Lists and tests the hooks that this manager can call."""

    requests: Requests
    entropy: Entropy
    hooks: Hooks

    def list_hooks(self, principal: Principal) -> api.HookList:
        """Return the name, type and any configuration error of each hook on this manager."""
        self.requests.check(principal, Action.HOOK_LIST, Resource("hook"))
        rows: list[api.Hook] = []
        for name, kind, problem in self.hooks.listed():
            rows.append({"name": name, "kind": kind, "problem": problem})
            if stored := self.requests.store.view.hooks.get_intact(name):
                rows[-1]["stored"] = stored.record.fields
        return {"hooks": rows}

    async def test(
        self, context: RequestContext, name: str, secret: str = ""
    ) -> Result[api.HookTested]:
        """Test the hook `name` without changing any password.

        `secret` names the secret to test with; the default is a secret that uses the hook. The
        audit log gets one entry before the test runs, and one with its outcome. A test that
        passes also updates what `status` says about the account's other passwords.
        """
        check_name(name)
        if secret:
            check_name(secret)

        def decide(view: View) -> Decision[api.HookTarget]:
            users = sorted(
                s.record.name for s in view.secrets.values() if hook_of(s.record) == name
            )
            return Decision([], {"name": name, "secret": secret or next(iter(users), "")})

        response = await self.requests.run_once(
            context, Action.HOOK_USE, Resource("hook", name), decide
        )
        store, tested = self.requests.store, response.body["secret"]
        before = _find_settled(store.view, self.hooks.find_secret(name) or tested, name)
        outcome, others = await _run_test(store, self.hooks, name, self.entropy.id(), tested)
        now = self.requests.clock.now()
        verdict = "failed" if outcome["problem"] else "passed"
        entry = authorize(context.principal, Action.HOOK_USE, Resource("hook", name), now, verdict)
        entry = msgspec.structs.replace(entry, action="hook.test", request_id=context.request_id)

        def record(view: View) -> Write:
            return Write(_refresh_others(view, before, others, now.timestamp()), (entry,))

        if others and before is not None:
            outcome["other_passwords"] = list(others)
        with suppress(errors.Unavailable):  # the operator still needs the result
            await store.update(record)
        return Result(response.status, {**response.body, **outcome})


async def try_hook(store: SealedStore, hooks: Hooks, name: str, operation: str) -> api.HookOutcome:
    """Run a database hook's test, and return its outcome. Nothing is written to the store."""
    outcome, _others = await _run_test(store, hooks, name, operation, "")
    return outcome


async def _run_test(
    store: SealedStore, hooks: Hooks, name: str, operation: str, secret: str
) -> tuple[api.HookOutcome, tuple[str, ...] | None]:
    """Return the outcome of a hook's test, and the account's other passwords if it has seen them.

    `secret` is only for a custom hook.
    """
    # A database hook logs in with its secret, also before that has been given the hook.
    current, active = _open_unrevoked(store, hooks.find_secret(name), name)
    outcome: api.HookOutcome = {"problem": "", "not_checked": "", "warning": ""}
    if hooks.has_one_password(name):
        outcome["login_gap"] = True
    try:
        result = await hooks.test(name, operation, secret, current, active)
    except SqlMissing as error:
        missing: api.MissingSql = {"cause": error.cause, "statements": list(error.statements)}
        return {**outcome, "problem": error.message, "missing_sql": missing}, None
    except errors.HookFailed as error:
        return {**outcome, "problem": error.message}, None
    finally:
        wipe(current, *active)
    outcome["not_checked"], outcome["warning"] = result.not_checked_reason, result.warning
    if result.template:
        outcome["template"] = result.template
    return outcome, result.other_passwords


def _open_unrevoked(
    store: SealedStore, name: str, hook: str
) -> tuple[Credential | None, tuple[Credential, ...]]:
    """Return the primary version of the secret `name`, and those that `hook` has yet to revoke."""
    stored = SECRETS.find(store.view, name) if name else None
    if stored is None:
        return None, ()
    secret = stored.record
    owed = (owed.version for owed in revocations.list_owed(store.view, secret) if owed.hook == hook)
    return open_version(store, secret, secret.primary.number), open_older(store, secret, owed)


def _find_settled(view: View, name: str, hook: str) -> Stored[SecretRecord] | None:
    """Return the secret `name` if it has `hook`, and its versions are all that clients can use.

    Otherwise `status` would advise removing a password that is needed: that of a rotation which is
    under way, or after a restore, that of a version which the backup lacks.
    """
    stored = SECRETS.find(view, name) if name else None
    if stored is None or hook_of(stored.record) != hook:
        return None
    running = rotation.get_open(view, SecretId(stored.record.id))
    is_changing = running is not None and running.record.step is not RotationStep.RETIRE
    return stored if not is_changing and restored.may_revoke(view, stored.record) else None


def _refresh_others(
    view: View, before: Stored[SecretRecord] | None, others: tuple[str, ...] | None, now_s: float
) -> tuple[Step, ...]:
    """Return the steps that store `others`, unless the secret has changed during the test."""
    if before is None or others is None or not (others or before.record.other_passwords):
        return ()
    secret = before.record
    stored = _find_settled(view, secret.name, hook_of(secret))
    if stored is None or stored.record != secret:
        return ()
    after = msgspec.structs.replace(secret, other_passwords=others, other_passwords_tested_at=now_s)
    return (Replace(stored, after),)
