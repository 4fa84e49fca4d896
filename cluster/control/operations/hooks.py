"""Lists and tests a manager's hooks. Source: docs/how-to/hooks.md."""

from contextlib import suppress
from dataclasses import dataclass

import msgspec

from strongroom.cluster.control.operations.secrets import SECRETS
from strongroom.cluster.control.policy import Action, Principal, Resource, authorize, hook_of
from strongroom.cluster.control.requests import Decision, RequestContext, Requests, Result
from strongroom.cluster.hook.contract import Credential, HookResult
from strongroom.cluster.hook.hooks import Hooks
from strongroom.cluster.host.system import Entropy
from strongroom.cluster.protocol import errors
from strongroom.cluster.protocol.api import hooks as api
from strongroom.cluster.protocol.ids import SecretId, check_name
from strongroom.cluster.store.sealed_store import SealedStore
from strongroom.cluster.store.steps import Write
from strongroom.cluster.store.view import View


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
        audit log gets one entry before the test runs, and one with its outcome.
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
        outcome = await try_hook(
            self.requests.store, self.hooks, name, self.entropy.id(), response.body["secret"]
        )
        await self._audit_test(context, name, "failed" if outcome["problem"] else "passed")
        return Result(response.status, {**response.body, **outcome})

    async def _audit_test(self, context: RequestContext, hook: str, outcome: str) -> None:
        now = self.requests.clock.now()
        entry = authorize(context.principal, Action.HOOK_USE, Resource("hook", hook), now, outcome)
        entry = msgspec.structs.replace(entry, action="hook.test", request_id=context.request_id)
        with suppress(errors.Unavailable):  # the operator still needs the result
            await self.requests.store.commit(Write((), (entry,)))


async def try_hook(
    store: SealedStore, hooks: Hooks, name: str, operation: str, secret: str = ""
) -> api.HookOutcome:
    """Run a hook's test, and return its outcome. `secret` is only for a custom hook."""
    # A database hook logs in with its secret, also before that has been given the hook.
    problem, result, current = "", HookResult(), _open_primary(store, hooks.find_secret(name))
    try:
        result = await hooks.test(name, operation, secret, current)
    except errors.HookFailed as error:
        problem = error.message
    finally:
        if current is not None and current.value is not None:
            current.value.wipe()
    outcome: api.HookOutcome = {
        "problem": problem,
        "not_checked": result.not_checked_reason,
        "warning": result.warning,
    }
    if hooks.has_one_password(name):
        outcome["login_gap"] = True
    return outcome


def _open_primary(store: SealedStore, name: str) -> Credential | None:
    """Decrypt and return a secret's primary version, or None if there is no such secret."""
    stored = SECRETS.find(store.view, name) if name else None
    if stored is None:
        return None
    number = stored.record.primary.number
    return Credential(number, store.open_value(SecretId(stored.record.id), number))
