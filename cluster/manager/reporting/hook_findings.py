"""Reports hooks' passwords on managers' disks, and stored hooks that wait after a theft.

Only a manager can see its own hook directory, but any manager may be asked for the status. So each
one records in the store which credentials lie on its disk.
"""

import asyncio
import shlex
from collections import defaultdict
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

import msgspec

from strongroom.cluster.control import policy
from strongroom.cluster.control.requests import Decision, InternalDecision, Requests
from strongroom.cluster.control.rules.findings import about, unhealthy, weak
from strongroom.cluster.hook.description import SUFFIX
from strongroom.cluster.hook.directory import list_credential_files
from strongroom.cluster.protocol import errors
from strongroom.cluster.protocol.api.status import Finding, Fix
from strongroom.cluster.protocol.finding_codes import Code
from strongroom.cluster.protocol.ids import ManagerId
from strongroom.cluster.protocol.machine_fixes import fix_on
from strongroom.cluster.protocol.printable import quote_as_text
from strongroom.cluster.store.records.cluster import ManagerState
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.steps import Replace
from strongroom.cluster.store.view import View

POLL_S: Final = 5.0
_CLUSTER: Final = about("cluster")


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
    for hook in (stored.record for stored in view.hooks.intact() if stored.record.is_exposed):
        problem = f"hook {hook.id} waits, because its credentials were in the stolen store"
        waits = unhealthy(Code.HOOK_WAITS, problem, _CLUSTER)
        yield waits | {"fixes": [_add_hook(hook.id + SUFFIX, [view.managers[own_id].record.name])]}
    holders = defaultdict(list)
    for manager in (stored.record for stored in view.managers.intact()):
        if manager.state is ManagerState.ACTIVE:
            files = _list_files(directory) if manager.id == own_id else manager.hook_files
            for file_and_description in files.items():
                holders[file_and_description].append(manager.name)
    for (file, description), names in sorted(holders.items()):
        yield _report_file(view, file, description, sorted(names))


def _report_file(view: View, file: str, description: str, managers: list[str]) -> Finding:
    problem = f"a hook's credential lies unencrypted in {file} on {', '.join(managers)}"
    finding = weak(Code.HOOK_PASSWORD_ON_DISK, problem, _CLUSTER)
    erase = partial(fix_on, "manager", managers, command=shlex.join(("shred", "-u", file)))
    if not description:
        fixes = [erase("If no program of yours reads it, erase it")]
    elif view.hooks.get_intact(description.removesuffix(SUFFIX)):
        fixes = [
            erase(f"Erase the file, and then delete {description}, which a stored hook overrides"),
            _add_hook(description, managers[:1], "If that hook has the same credential, give"),
        ]
    else:
        fixes = [_add_hook(description, managers[:1])]
    return finding | {"fixes": fixes}


def _add_hook(description: str, managers: list[str], verb: str = "Give") -> Fix:
    when = (
        f'{verb} the hook\'s user a new password or key, write password_file = "-" in a copy of '
        f"{description}, and store that"
    )
    return fix_on("manager", managers, when, shlex.join(("strongroom", "hook", "add", description)))


def _list_files(directory: Path | None) -> dict[str, str]:
    with suppress(errors.HookFailed):
        files = list_credential_files(directory) if directory else {}
        return {quote_as_text(file): quote_as_text(name) for file, name in files.items()}
    return {}
