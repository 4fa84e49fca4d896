"""Reports hooks' passwords on managers' disks, and stored hooks that wait after a theft.

Only a manager can see its own hook directory, but any manager may be asked for the status. So each
one records in the store which credentials lie on its disk.
"""

import asyncio
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec

from strongroom.cluster.control import policy
from strongroom.cluster.control.requests import Decision, InternalDecision, Requests
from strongroom.cluster.control.rules import stored_hooks
from strongroom.cluster.control.rules.findings import about, unhealthy, weak
from strongroom.cluster.hook.directory import list_credential_files
from strongroom.cluster.protocol import errors
from strongroom.cluster.protocol.api.status import Finding
from strongroom.cluster.protocol.finding_codes import Code
from strongroom.cluster.protocol.ids import ManagerId
from strongroom.cluster.protocol.printable import quote_as_text
from strongroom.cluster.store.records.cluster import ManagerState
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.steps import Replace
from strongroom.cluster.store.view import View

POLL_S: Final = 5.0


async def record_credential_files(
    requests: Requests, principal: policy.Principal, manager_id: ManagerId, directory: Path | None
) -> None:
    """Keep this manager's record up to date with the credentials in its hook directory."""

    def decide(view: View) -> InternalDecision:
        stored, files = view.managers.get(manager_id), _list_files(directory)
        if stored is None or stored.record.hook_files == files:
            return Decision([], {})
        changed = msgspec.structs.replace(stored.record, hook_files=files)
        return Decision([Replace(stored, changed)], {})

    resource = policy.Resource(Kind.MANAGER.value, manager_id, owner=manager_id)
    while True:
        with suppress(errors.Unavailable, errors.StorageFull):
            if decide(requests.store.view).steps:
                await requests.admit(principal, policy.Action.MANAGER_RENEW, resource, decide)
            if directory is None:
                return
        await asyncio.sleep(POLL_S)


def findings(
    view: View, principal: policy.Principal, own_id: str, directory: Path | None
) -> Iterator[Finding]:
    """Yield the findings about hooks. `directory` belongs to this manager, `own_id`."""
    if not policy.sees_all(principal) and principal.role is not policy.Role.LOCAL_ROOT:
        return
    for stored in view.hooks.intact():
        if reason := stored_hooks.explain_wait(view, stored.record.id):
            yield unhealthy(Code.HOOK_WAITS, reason, about("cluster"))
    managers = (stored.record for stored in view.managers.intact())
    for manager in sorted(managers, key=lambda manager: manager.name):
        if manager.state is ManagerState.ACTIVE:
            files = _list_files(directory) if manager.id == own_id else manager.hook_files
            for file, description in files.items():
                yield weak(
                    Code.HOOK_PASSWORD_ON_DISK,
                    f"manager {manager.name} has a hook's credential on its disk, in {file}",
                    about("cluster"),
                    step=_advise(description),
                )


def _advise(description: str) -> str:
    if not description:
        return "if no program of yours reads it, change that password, and erase the file"
    return (
        "give the hook's user a new password or key, and as root on a manager, store it with "
        f'`strongroom hook add {description}` (password_file = "-" asks for it). Then erase both '
        "files; see docs/how-to/hooks.md#move-a-hook-into-the-store"
    )


def _list_files(directory: Path | None) -> dict[str, str]:
    with suppress(errors.HookFailed):
        files = list_credential_files(directory) if directory else {}
        return {quote_as_text(file): quote_as_text(name) for file, name in files.items()}
    return {}
