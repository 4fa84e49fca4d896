"""Finishes an upgrade by switching the store to a format that earlier releases cannot read.

During an upgrade, managers of two releases serve one cluster, and write only data that both
releases can read. Each running manager announces the newest store format that it supports. Once all
managers support the new format, an operator finishes the upgrade. The only way back is to restore
an older backup. Source: docs/how-to/upgrade.md#upgrade-a-cluster.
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
"""The prefix of liveness records, which are named `manager/<manager id>`.

A liveness record is a key in the storage engine that exists for as long as its manager runs.
"""
_STORE = Resource("store")


def liveness_value(manager_id: ManagerId) -> str:
    """Return the text that a manager publishes in the storage engine to show it is alive.

    The text is the manager's id, followed by the newest store format that it supports. Managers of
    release 0.1.0 publish only their id.
    """
    return f"{manager_id} {NEWEST_FORMAT}"


def campaigning_managers(holders: Mapping[str, str], prefix: str) -> frozenset[ManagerId]:
    """Return the ids of the managers that announce a certain state, such as being alive.

    A manager announces the state by campaigning for the key `<prefix><id>` in the storage engine.
    `holders` contains the current keys, from `Engine.holders`.
    """
    names = (name for name in holders if name.startswith(prefix))
    return frozenset(ManagerId(name.removeprefix(prefix)) for name in names)


def live_managers(holders: Mapping[str, str]) -> frozenset[ManagerId]:
    """Return the ids of the running managers.

    `holders` is the result of `Engine.holders`, in which each running manager has an entry.
    """
    return campaigning_managers(holders, ALIVE_PREFIX)


def outdated_managers(view: View, holders: Mapping[str, str]) -> list[str]:
    """Return the names of the managers that might not support the newest store format.

    Running managers announce their formats in `holders`, the result of `Engine.holders`. A manager
    that is down or locked announces nothing, so it counts as outdated.
    """
    records = (stored.record for stored in view.managers.values())
    return sorted(
        record.name
        for record in records
        if record.state is not ManagerState.REMOVED
        and _parse_newest_format(holders.get(f"{ALIVE_PREFIX}{record.id}", "")) < NEWEST_FORMAT
    )


class Upgrade:
    """Lets operators finish a cluster upgrade by switching to the newest store format."""

    def __init__(self, requests: Requests) -> None:
        self._requests = requests

    async def finish(self, context: RequestContext) -> api.StoreFormat:
        """Switch the store to the newest format.

        The response's `changed` field is false if the store already had that format. Raises
        Conflict if a manager might not support the format, and StaleVersion if the keyring was
        changed concurrently.
        """
        store = self._requests.store
        entry = self._requests.check(context.principal, Action.UPGRADE_FINISH, _STORE)
        if store.keyring.format == NEWEST_FORMAT:
            return {"format": NEWEST_FORMAT, "changed": False}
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
    """Return the newest store format that a manager supports, from its liveness record.

    Returns 0 if `liveness` is empty.
    """
    if not liveness:
        return 0
    _, _, number = liveness.partition(" ")
    return int(number) if number.isascii() and number.isdigit() else FIRST_FORMAT
