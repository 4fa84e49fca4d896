"""Stores a built-in hook in the cluster (`hook add`), and removes it (`hook rm`).

A hook receives a secret's values, and its description says where to send them. So no operator may
store one, but only root on a manager, who has the values anyway.

Any manager may run a rotation, so each one that is up tests the hook first. They get it sealed like
a record: the password does not pass through their listeners in the clear, and a manager's
certificate alone cannot make them log in anywhere.
"""

import asyncio
import ssl
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Final, cast

import msgspec

from strongroom.cluster.control.operations import upgrade
from strongroom.cluster.control.operations.hooks import try_hook
from strongroom.cluster.control.policy import Action, Resource
from strongroom.cluster.control.requests import Decision, RequestContext, Requests, Result
from strongroom.cluster.control.rules import stored_hooks
from strongroom.cluster.dispatcher.lost_reports import Report
from strongroom.cluster.features.hook_programs.server import identify_account
from strongroom.cluster.hook.description import STORED, Description, check_lines, list_files
from strongroom.cluster.hook.directory import check_hook_name
from strongroom.cluster.hook.hooks import Hooks
from strongroom.cluster.host.system import Entropy
from strongroom.cluster.manager.duties import DUTY_TTL_S
from strongroom.cluster.pki.csr import private_key_digest
from strongroom.cluster.protocol import errors, https_client
from strongroom.cluster.protocol.api import stored_hooks as api
from strongroom.cluster.protocol.api.hooks import HookOutcome
from strongroom.cluster.protocol.ids import ManagerId, check_name
from strongroom.cluster.protocol.responses import error_of, parse
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.store.records.cluster import ManagerRecord, ManagerState
from strongroom.cluster.store.records.hooks import HookRecord
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.steps import Create, Remove, Replace
from strongroom.cluster.store.view import View

_PASSWORD: Final = "password_file"  # noqa: S105  # a field's name
_MARGIN_S: Final = 10.0
"""How much longer than the hook's own timeout another manager may take to respond."""
_POLL_S: Final = 0.5


@dataclass(frozen=True, slots=True)
class HookStoring:
    """Adds, tests and removes stored hooks."""

    requests: Requests
    hooks: Hooks
    entropy: Entropy
    manager_id: ManagerId
    create_context: Callable[[], ssl.SSLContext]
    """Returns the TLS context for requests to other managers."""
    list_lost: Callable[[], list[Report]]
    """Returns the versions that a restore has lost, and that still need a decision."""

    async def add(
        self, context: RequestContext, name: str, *, body: api.HookDraft
    ) -> Result[api.HookAdded]:
        """Store a hook, unless its test fails on a manager. Raises InvalidRequest and Conflict."""
        resource = Resource(Kind.HOOK.value, name)
        self.requests.check(context.principal, Action.HOOK_ADD, resource)
        if (earlier := self.requests.get_stored_response(context)) is not None:
            return earlier
        try:
            hook = self._build_record(name, body)
            self._check_replacement(self.requests.store.view, hook)
            result = await self._test_everywhere(hook, untested=body.untested)
        except (errors.InvalidRequest, errors.Conflict) as error:
            self.requests.note_refusal(context.principal, Action.HOOK_ADD, resource, error.code)
            raise
        if not result["stored"]:
            detail = "its test failed"
            self.requests.note_refusal(context.principal, Action.HOOK_ADD, resource, detail)
            return Result(200, result)

        def decide(view: View) -> Decision[api.HookAdded]:
            self._check_replacement(view, hook)
            stored = view.hooks.get(name)
            if stored is None:
                return Decision([Create(hook)], result)
            is_same = (
                msgspec.structs.replace(hook, added_at=stored.record.added_at) == stored.record
            )
            return Decision([] if is_same else [Replace(stored, hook)], result)

        context = context.with_option("untested", body.untested)
        return await self.requests.run_once(context, Action.HOOK_ADD, resource, decide)

    async def remove(self, context: RequestContext, name: str) -> Result[api.HookRemoved]:
        """Remove a stored hook. Raises NotFound, and Conflict if a secret needs the hook."""

        def decide(view: View) -> Decision[api.HookRemoved]:
            stored = view.hooks.get(name)
            if stored is None:
                raise errors.NotFound(
                    f"no hook {name!r} is stored; see `strongroom hook ls`. To remove a hook of "
                    "the hook directory, delete its files on every manager"
                )
            stored_hooks.check_removal(view, name)
            self._check_no_lost_role(view, stored.record)
            return Decision([Remove(stored)], {"name": name})

        resource = Resource(Kind.HOOK.value, check_name(name))
        try:
            return await self.requests.run_once(context, Action.HOOK_REMOVE, resource, decide)
        except errors.Conflict as error:
            self.requests.note_refusal(
                context.principal, Action.HOOK_REMOVE, resource, reason=error.problem
            )
            raise

    async def try_for_other(
        self, context: RequestContext, name: str, *, body: api.SealedHook
    ) -> HookOutcome:
        """Test a hook that another manager is about to store."""
        self.requests.check(context.principal, Action.HOOK_TRY, Resource(Kind.HOOK.value, name))
        store = self.requests.store
        try:
            hook = cast("HookRecord", store.open_draft(Kind.HOOK, name, body.sealed))
        except errors.OpenFailed:
            raise errors.InvalidRequest("the hook is not sealed with this store's key") from None
        self._check_replacement(store.view, hook)
        return await self._test_here(hook, untested=body.untested)

    def _build_record(self, name: str, body: api.HookDraft) -> HookRecord:
        """Validate a draft, without contacting its server. Raises InvalidRequest."""
        fields = dict(body.fields)
        files = {field: SecretBytes(content) for field, content in body.files.items()}
        if "type" not in fields:
            raise errors.InvalidRequest(
                "the description lacks type: only hooks for databases are stored, and an HTTPS "
                "endpoint belongs in the hook directory; see docs/how-to/hooks.md"
            )
        for field, file in list_files(fields).items():
            if file == STORED:
                files[field] = self._find_stored_file(name, fields, field)
        if files.keys() != list_files(fields).keys():
            raise errors.InvalidRequest("send the content of each file that the description names")
        fields |= dict.fromkeys(files, STORED)
        hook = HookRecord(id=name, fields=fields, files=files, added_at=self.requests.clock.now_s())
        try:
            check_hook_name(name)
            check_lines(fields, f"hook {name}")
            self.hooks.interpret(stored_hooks.describe(hook))
            check_name(fields["secret"])
        except errors.HookFailed as error:
            raise errors.InvalidRequest(error.message) from None
        except errors.InvalidName as error:
            raise errors.InvalidRequest(f"secret of hook {name}: {error.message}") from None
        return hook

    def _find_stored_file(self, name: str, fields: dict[str, str], field: str) -> SecretBytes:
        """Return the file that the hook `name` keeps, so that its original can be erased.

        Hooks with the same address and user have one password, of which the newest is right.
        """
        hooks = [stored.record for stored in self.requests.store.view.hooks.intact()]
        usable = [hook for hook in hooks if field in hook.files and not hook.is_exposed]
        same = [
            hook
            for hook in usable
            if field == _PASSWORD
            and all(hook.fields[key] == fields.get(key) for key in ("address", "user"))
        ] or [hook for hook in usable if hook.id == name]
        if not same:
            raise errors.InvalidRequest(f"no {field} is stored for this hook; name a file")
        return SecretBytes(max(same, key=lambda hook: hook.added_at).files[field].reveal())

    def _check_no_lost_role(self, view: View, hook: HookRecord) -> None:
        """Raise Conflict if `backup lost --revoke` still needs `hook`."""
        secret = view.secret_by_name(hook.fields["secret"])
        if hook.fields["type"] != "postgresql" or secret is None:
            return
        if any(report.lost.secret_id == secret.record.id for report in self.list_lost()):
            raise errors.Conflict(
                f"hook {hook.id!r} has yet to revoke a version of secret {secret.record.name!r} "
                "that a restore has lost; see `strongroom backup lost`"
            )

    def _check_replacement(self, view: View, hook: HookRecord) -> None:
        """Raise Conflict unless `hook` may replace what this manager knows by its name."""
        try:
            installed = self.hooks.find_installed(hook.id)
        except errors.HookFailed as error:
            raise errors.Conflict(f"the hook directory has that name: {error.message}") from None
        if installed and not (isinstance(installed, Description) and "type" in installed.fields):
            raise errors.Conflict(
                f"the hook directory has a program or an HTTPS endpoint {hook.id!r}; give the "
                "description's file another name"
            )
        stored = view.hooks.get(hook.id)
        before = installed if stored is None else stored_hooks.describe(stored.record)
        fields = before.fields if isinstance(before, Description) else {}
        stored_hooks.check_change(view, hook.id, fields, hook.fields)
        _check_account_free(view, hook)
        _refuse_stolen_credentials(view, hook)

    async def _test_everywhere(self, hook: HookRecord, *, untested: bool) -> api.HookAdded:
        """Test `hook` here, and then on each other manager that is up.

        One at a time, because a test changes the server's users. After a failure here, the others
        are left out: each would try the same wrong password.
        """
        managers = self.requests.store.view.managers
        own = managers[self.manager_id].record
        trials: list[api.HookTrial] = [
            {"manager": own.name, **await self._test_here(hook, untested=untested)}
        ]
        down: list[str] = []
        for other in sorted((stored.record for stored in managers.values()), key=lambda m: m.name):
            if other.state is ManagerState.ACTIVE and other != own and not trials[0]["problem"]:
                if (outcome := await self._test_at(other, hook, untested=untested)) is None:
                    down.append(other.name)
                else:
                    trials.append({"manager": other.name, **outcome})
        works = not any(trial["problem"] for trial in trials)
        return {"name": hook.id, "stored": works, "managers": trials, "managers_down": down}

    async def _test_here(self, hook: HookRecord, *, untested: bool) -> HookOutcome:
        if untested:
            return {"problem": ""}
        hooks = replace(self.hooks, stored={hook.id: stored_hooks.describe(hook)})
        outcome = await try_hook(self.requests.store, hooks, hook.id, self.entropy.id())
        if self.requests.store.view.secret_by_name(hook.fields["secret"]) is None:
            outcome["not_checked"] = ""  # as expected: the secret is created after its hook
        return outcome

    async def _test_at(
        self, manager: ManagerRecord, hook: HookRecord, *, untested: bool
    ) -> HookOutcome | None:
        """Have another manager test `hook`. Returns None if that manager is down or locked."""
        if not await self._is_up(manager):
            return None
        try:
            return await self._ask(manager, hook, untested=untested)
        except (errors.Unavailable, TimeoutError) as error:
            # A manager that has just died counts as up until its lease ends.
            for _ in range(int(2 * DUTY_TTL_S / _POLL_S)):
                await asyncio.sleep(_POLL_S)
                if not await self._is_up(manager):
                    return None
            return {"problem": f"it runs, but was not reached at {manager.api_address}: {error}"}
        except errors.ClusterError as error:
            return {"problem": error.message}

    async def _is_up(self, manager: ManagerRecord) -> bool:
        return manager.id in upgrade.live_managers(await self.requests.store.engine.holders())

    async def _ask(
        self, manager: ManagerRecord, hook: HookRecord, *, untested: bool
    ) -> HookOutcome:
        store = self.requests.store
        sealed = store.seal_draft(hook)
        request = api.try_new_hook(hook.id, body=api.SealedHook(sealed=sealed, untested=untested))
        body = request.encode_body()
        response = await asyncio.to_thread(
            https_client.request,
            [manager.api_address],
            request.method,
            request.target,
            body=None if body is None else body.reveal(),
            headers=request.headers,
            context=self.create_context(),
            trust_domain=store.cluster.trust_domain,
            timeout_s=self.hooks.timeout_s + _MARGIN_S,
        )
        if (error := error_of(response.status, response.body)) is not None:
            raise error
        return cast("HookOutcome", parse(response.body))


def _check_account_free(view: View, hook: HookRecord) -> None:
    """Raise Conflict if another stored hook changes the same account for another secret.

    Each would replace the other's password, or report it as one to remove. Only the type
    `postgresql` gives every password a role of its own.
    """
    for other in (stored.record for stored in view.hooks.intact()):
        if (
            other.id != hook.id
            and other.fields["secret"] != hook.fields["secret"]
            and other.fields["type"] != "postgresql"
            and identify_account(other.fields) == identify_account(hook.fields)
        ):
            raise errors.Conflict(
                f"hook {other.id!r} already changes this account's password, for secret "
                f"{other.fields['secret']!r}; use that secret, or name another account"
            )


def _refuse_stolen_credentials(view: View, hook: HookRecord) -> None:
    """Raise Conflict if `hook` has a password or client key that a stolen backup has too."""
    new = _identify_credentials(hook)
    for other in (stored.record for stored in view.hooks.intact() if stored.record.is_exposed):
        for field, _ in new & _identify_credentials(other):
            raise errors.Conflict(
                f"whoever stole the backup has this {field} too; give user {hook.fields['user']} "
                "a new one at the server, and add the hook with that"
            )


def _identify_credentials(hook: HookRecord) -> set[tuple[str, str]]:
    """Return a hook's password and key in a form that does not depend on how a file was saved."""
    description, found = stored_hooks.describe(hook), set()
    if _PASSWORD in hook.files:
        found.add(("password", description.read_password()))
    if "key_file" in hook.files:
        found.add(("client key", private_key_digest(description.read_client_certificate()[1])))
    return found
