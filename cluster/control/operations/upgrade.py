"""Finishes an upgrade: gives the store a format that earlier releases cannot read.

During an upgrade, managers of two releases serve one cluster and write only what both can read.
Each manager's liveness record says which store format it reads. Once all read the newest one, an
operator finishes the upgrade. Only restoring an older backup undoes this.
Source: docs/how-to/upgrade.md#upgrade-a-cluster.
"""

from collections.abc import Mapping
from dataclasses import replace
from typing import Final

from strongroom.cluster.control.policy import Action, Resource
from strongroom.cluster.control.requests import RequestContext, Requests
from strongroom.cluster.protocol.api import managers as api
from strongroom.cluster.protocol.errors import Conflict
from strongroom.cluster.protocol.ids import ManagerId
from strongroom.cluster.seal.keyring import FIRST_FORMAT, NEWEST_FORMAT
from strongroom.cluster.store.records.cluster import ManagerState
from strongroom.cluster.store.view import View

ALIVE_PREFIX: Final = "manager/"
"""Prefix of the engine's campaigns that serve as liveness records; the manager's id follows."""
_STORE = Resource("store")


def liveness_value(manager_id: ManagerId) -> str:
    """Return the value of a manager's liveness record; release 0.1.0 writes its id alone."""
    return f"{manager_id} {NEWEST_FORMAT}"


def campaigning_managers(holders: Mapping[str, str], prefix: str) -> frozenset[ManagerId]:
    """Return the managers that hold a campaign whose name is `prefix` and their id."""
    names = (name for name in holders if name.startswith(prefix))
    return frozenset(ManagerId(name.removeprefix(prefix)) for name in names)


def live_managers(holders: Mapping[str, str]) -> frozenset[ManagerId]:
    """Return the ids of the running managers: those with a liveness record in `holders`."""
    return campaigning_managers(holders, ALIVE_PREFIX)


def outdated_managers(view: View, holders: Mapping[str, str]) -> list[str]:
    """Return the names of the managers that are not known to read the newest format.

    Managers that are down or locked are among them: their release is unknown.
    """
    records = (stored.record for stored in view.managers.values())
    return sorted(
        record.name
        for record in records
        if record.state is not ManagerState.REMOVED
        and _parse_newest_format(holders.get(f"{ALIVE_PREFIX}{record.id}", "")) < NEWEST_FORMAT
    )


class Upgrade:
    """Finishes an upgrade for operators."""

    def __init__(self, requests: Requests) -> None:
        self._requests = requests

    async def finish(self, context: RequestContext) -> api.StoreFormat:
        """Give the store the newest format; `changed` says whether it had an older one.

        Raises Conflict if a manager may be unable to read it, and StaleVersion if the keyring was
        changed concurrently.
        """
        store = self._requests.store
        entry = self._requests.check(context.principal, Action.UPGRADE_FINISH, _STORE)
        if store.keyring.format == NEWEST_FORMAT:
            return {"format": NEWEST_FORMAT, "changed": False}
        await store.barrier()
        outdated = outdated_managers(store.view, await store.engine.holders())
        if outdated:
            raise Conflict(
                f"managers of an older release, or down or locked: {', '.join(outdated)}; "
                "upgrade, start and unlock them (a started manager is seen after some seconds), or "
                "remove them with `strongroom manager rm`"
            )
        await store.replace_keyring(replace(store.keyring, format=NEWEST_FORMAT), (entry,))
        return {"format": store.keyring.format, "changed": True}


def _parse_newest_format(liveness: str) -> int:
    """Return the newest store format that a liveness record announces; 0 if there is no record."""
    if not liveness:
        return 0
    _, _, number = liveness.partition(" ")
    return int(number) if number.isascii() and number.isdigit() else FIRST_FORMAT
