"""Finds and revokes PostgreSQL roles whose secret versions were lost in a restore.

A `postgresql` hook creates a role for each version of a secret, and marks the role as its own.
After a restore, the database may have roles for versions that are newer than the backup.

Such a role may still be in use. For example, the restore may be only a drill, while the production
cluster keeps running. So a role is revoked only when an operator names it, and only after a new
version of the secret has been delivered.
"""

import asyncio
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

import msgspec

from strongroom.cluster.backup.lost import LostVersions
from strongroom.cluster.control.policy import Action, Principal, Resource, authorize, hook_of
from strongroom.cluster.control.requests import Decision, RequestContext, Requests
from strongroom.cluster.control.rules.recovery import restored
from strongroom.cluster.control.rules.rotations import rotation
from strongroom.cluster.dispatcher.lost_reports import LostReports
from strongroom.cluster.hook.database import RoleServer, describe_stray_role
from strongroom.cluster.hook.hooks import Hooks
from strongroom.cluster.protocol.api import lost as api
from strongroom.cluster.protocol.errors import Conflict, HookFailed, NotFound, VersionNotFound
from strongroom.cluster.protocol.ids import SecretId, ServiceId, VersionNumber
from strongroom.cluster.store.records.secrets import SecretRecord
from strongroom.cluster.store.records.services import TaskRecord
from strongroom.cluster.store.steps import Replace, Write
from strongroom.cluster.store.view import View

TIMEOUT_S: Final = 5.0
"""The timeout for one database connection. It is short because an operator is waiting."""


@dataclass(eq=False, repr=False)
class LostCredentials:
    """Lists and revokes the PostgreSQL roles of secret versions that a restored backup lacks."""

    requests: Requests
    hooks: Hooks
    reports: LostReports
    lost: LostVersions

    async def list(self, principal: Principal) -> api.LostCredentialList:
        """Return the PostgreSQL roles of secret versions that the restored backup lacks.

        If a role cannot be revoked yet, its row gives the reason.
        """
        self.requests.check(principal, Action.HOOK_USE, Resource("hook"))
        if not restored.is_copy(self.requests.store.view):
            return {"credentials": []}
        servers = self.hooks.find_role_servers()
        found = await asyncio.gather(*(self._inspect(*item) for item in servers.items()))
        return {"credentials": [*(row for rows in found for row in rows), *self._find_unusable()]}

    async def revoke(self, context: RequestContext, body: api.Revocation) -> api.LostCredential:
        """Revoke the PostgreSQL role of a secret version that the restored backup lacks.

        Raises NotFound, Conflict and HookFailed.
        """
        role = body.credential
        rows = (await self.list(context.principal))["credentials"]
        row = next(
            (candidate for candidate in rows if role and candidate["credential"] == role), None
        )
        if row is None:
            raise NotFound("no lost version has this role; see `strongroom backup lost`")

        def decide(view: View) -> Decision[api.LostCredential]:
            if obstacle := self._find_obstacle(view, row["secret"]):
                raise Conflict(f"role {role} is not revoked: {obstacle}")
            return Decision([], row, detail=f"told to revoke role {role} of a lost version")

        hook = Resource("hook", row["hook"])
        await self.requests.run_once(context, Action.HOOK_USE, hook, decide)
        server = self.hooks.find_role_servers()[row["hook"]]
        sessions = await server.revoke_role(role, TIMEOUT_S)
        await self._record_revocation(context.principal, row)
        if all(other is row or other["secret"] != row["secret"] for other in rows):
            await self._discard_lost_versions(context.principal, row["secret"])
        return {**row, "detail": "revoked", "open_sessions": sessions}

    def _find_unusable(self) -> Iterator[api.LostCredential]:
        """Yield a report row for each hook that is in use but cannot run on this manager.

        The row warns that the hook's database was not searched for the roles of lost versions.
        """
        secrets = (stored.record for stored in self.requests.store.view.secrets.intact())
        users = {hook_of(secret): secret.name for secret in secrets if hook_of(secret)}
        for hook, secret in sorted(users.items()):
            try:
                self.hooks.check(hook)
            except HookFailed as error:
                detail = f"not checked: {error.message}"
                yield {"secret": secret, "hook": hook, "credential": "", "detail": detail}

    async def _inspect(self, hook: str, server: RoleServer) -> tuple[api.LostCredential, ...]:
        def row(role: str, detail: str) -> api.LostCredential:
            return {"secret": server.secret, "hook": hook, "credential": role, "detail": detail}

        try:
            roles = await server.list_roles(TIMEOUT_S)
        except HookFailed as error:
            return (row("", f"not checked: {error.message}"),)
        # After the server's list, and up to date: a rotation stores its value before its role.
        await self.requests.store.barrier()
        stored = set(self._find_stored_roles(server))
        obstacle = self._find_obstacle(self.requests.store.view, server.secret)
        return tuple(
            row(role, obstacle or f"run `strongroom backup lost --revoke {role}`")
            for role in roles
            if role not in stored
        )

    def _find_stored_roles(self, server: RoleServer) -> Iterator[str]:
        """Yield the names of the PostgreSQL roles whose secret versions are still in the store.

        All secrets that use the database account `server.account` are searched.
        """
        store = self.requests.store
        for other in self.hooks.find_role_servers().values():
            stored = store.view.secret_by_name(other.secret)
            if stored is None or other.account != server.account:
                continue
            secret_id = SecretId(stored.record.id)
            numbers = [version.number for version in stored.record.versions]
            running = rotation.get_open(store.view, secret_id)
            if running is not None and running.record.version is not None:
                numbers.append(running.record.version)
            for number in numbers:
                with suppress(VersionNotFound):
                    value = store.open_value(secret_id, VersionNumber(number))
                    yield server.find_role(value)
                    value.wipe()

    def _find_obstacle(self, view: View, name: str) -> str:
        """Return why the roles of a secret's lost versions may still be in use, or "".

        `name` is the secret's name. For example, a task may not have received a new version yet.
        The roles must not be revoked while there is such a reason.
        """
        if restored.may_be_drill(view):
            return "no node of the backup is admitted, so it may be the running cluster's"
        if restored.has_awaited_nodes(view) or any(
            node.record.waits for node in view.nodes.intact()
        ):
            return "a node that has not returned may use it; admit or remove that node"
        stored = view.secret_by_name(name)
        if stored is None or not restored.is_new_version(view, stored.record.primary):
            return f"secret {name} has no new version yet; rotate it"
        for report in self.reports.collect():
            is_same = report.lost.secret_id == stored.record.id or report.lost.name == name
            if is_same and not report.lost.is_dropped:
                return f"node {report.node.name} retains version {report.lost.version}"
        if not all(
            _has_new_version(view, task, stored.record) for task in _tasks(view, stored.record)
        ):
            return f"a task lacks the new version; see `strongroom secret versions {name}`"
        return ""

    async def _record_revocation(self, principal: Principal, row: api.LostCredential) -> None:
        """Stop `strongroom status` from warning about a PostgreSQL role that is now revoked.

        The warning is removed from the secret's record.
        """
        role, hook = row["credential"], Resource("hook", row["hook"])
        note = describe_stray_role(role)

        def decide(view: View) -> Write | None:
            stored = view.secret_by_name(row["secret"])
            if stored is None or note not in stored.record.other_passwords:
                return None
            others = tuple(other for other in stored.record.other_passwords if other != note)
            after = msgspec.structs.replace(stored.record, other_passwords=others)
            now = self.requests.clock.now()
            entry = authorize(principal, Action.HOOK_USE, hook, now, f"revoked role {role}")
            return Write((Replace(stored, after),), (entry,))

        await self.requests.store.update(decide)

    async def _discard_lost_versions(self, principal: Principal, name: str) -> None:
        """Mark the lost versions of the secret called `name` as discarded.

        Call this after all their PostgreSQL roles have been revoked.
        """
        stored = self.requests.store.view.secret_by_name(name)
        secret_id = stored.record.id if stored is not None else ""
        reports = [
            report for report in self.reports.collect() if report.lost.secret_id == secret_id
        ]
        await self.lost.record_discards(principal, reports)


def _tasks(view: View, secret: SecretRecord) -> Iterator[TaskRecord]:
    for service in view.services_referring_to(SecretId(secret.id)):
        if any(reference.secret_id == secret.id for reference in service.record.spec.references):
            yield from (task.record for task in view.tasks_of_service(ServiceId(service.record.id)))


def _has_new_version(view: View, task: TaskRecord, secret: SecretRecord) -> bool:
    """Return whether `task` has a version of `secret` that was created after the last restore."""
    new = {version.number for version in secret.versions if restored.is_new_version(view, version)}
    status = view.task_statuses.get(task.id)
    mounted = status.record.mounted if status is not None else ()
    return any(file.secret_id == secret.id and file.version in new for file in mounted)
