"""Reports damaged store records to the other managers and in `strongroom status`.

A manager that finds damage announces it with a temporary key in the storage engine (a campaign). An
ordinary store record would not do, because it could be damaged too.

All managers then report the damage. If there is an undamaged manager, it takes over the duties.
Source: docs/how-to/audit.md#integrity.
"""

import asyncio
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

import structlog

from strongroom.cluster.control.operations.upgrade import (
    campaigning_managers,
    live_managers,
    outdated_managers,
)
from strongroom.cluster.control.policy import Principal, Role, sees_all
from strongroom.cluster.control.rules.findings import about, unhealthy
from strongroom.cluster.engine.interface import Engine
from strongroom.cluster.protocol.api.status import Finding
from strongroom.cluster.protocol.errors import ClusterError, IntegrityError
from strongroom.cluster.protocol.finding_codes import Code
from strongroom.cluster.protocol.ids import ManagerId
from strongroom.cluster.protocol.machine_fixes import CHECK_MANAGER, fix_on
from strongroom.cluster.protocol.name_lists import join_first
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.view import View

log = structlog.get_logger(__name__)

DAMAGED_PREFIX: Final = "damaged/"
CAMPAIGN_TTL_S: Final = 5.0
POLL_S: Final = 1.0
PAGE: Final = "docs/how-to/audit.md#integrity"
MAX_NAMED: Final = 5
_WITH_NAME_ENTRY: Final = (Kind.SECRET, Kind.CONFIG, Kind.SERVICE, Kind.NODE, Kind.MANAGER)


@dataclass(frozen=True, slots=True)
class DamageAnnouncer:
    """Notifies the other managers when this manager has found a damaged store record.

    It also tracks whether any running manager is free of damage.
    """

    engine: Engine
    view: View
    manager_id: ManagerId

    async def run(self) -> None:
        """Poll for damaged store records and announce them to other managers, until cancelled."""
        while True:
            if self.view.faults:
                try:
                    await self._announce()
                except ClusterError as error:
                    log.warning("damage.not_announced", code=error.code)
            await asyncio.sleep(POLL_S)

    async def _announce(self) -> None:
        """Announce to the other managers that this manager has damaged records.

        The announcement is a temporary key in the storage engine, and the call runs until that key
        is gone. Meanwhile it checks whether an undamaged manager could take over the duties.
        """
        name = DAMAGED_PREFIX + self.manager_id
        leadership = await self.engine.campaign(name, self.manager_id, CAMPAIGN_TTL_S)
        try:
            while name in (holders := await self.engine.holders()):
                intact = live_managers(holders) - damaged_managers(holders)
                self.view.suspensions.has_intact_peer = bool(intact)
                await asyncio.sleep(POLL_S)
        finally:
            self.view.suspensions.has_intact_peer = False
            with suppress(ClusterError):
                await leadership.resign()


def damaged_managers(holders: Mapping[str, str]) -> frozenset[ManagerId]:
    """Return the ids of the managers that have announced a damaged store record.

    `holders` is the result of `Engine.holders()`, which includes these announcements.
    """
    return campaigning_managers(holders, DAMAGED_PREFIX)


def damage_findings(
    view: View, principal: Principal, holders: Mapping[str, str], own_id: ManagerId
) -> Iterator[Finding]:
    """Yield the problems that `strongroom status` reports about damaged store records.

    For this manager (`own_id`), they list the damaged record types and the work that is suspended
    as a result. Other damaged managers are only named. Their announcements are in `holders`, the
    result of `Engine.holders()`.
    """
    # The labels of a damaged record are unknown, so no team may learn its name.
    may_see_names = sees_all(principal) or principal.role is Role.LOCAL_ROOT
    step = "run `strongroom audit verify`" if may_see_names else "tell an admin"
    if principal.role is Role.LOCAL_ROOT:
        step = "run `strongroom audit verify --admin-socket`"
    for kind in dict.fromkeys(fault.kind for fault in view.faults):
        names = sorted(_damaged_names(view, kind)) if may_see_names else []
        named = f" ({join_first(names, MAX_NAMED)})" if names else ""
        yield unhealthy(
            Code.DATA_DAMAGED,
            f"stored data of kind {kind} failed its integrity check{named}",
            about("cluster"),
            step=f"{step}, and see {PAGE}",
        )
    if suspended := sorted(view.suspensions.reasons):
        problem = f"work that needs damaged data is suspended: {', '.join(suspended)}"
        yield unhealthy(Code.WORK_SUSPENDED, problem, about("cluster"), step=f"see {PAGE}")
    # An outdated manager takes the newer format for damage. It has a finding of its own.
    others = damaged_managers(holders) - outdated_managers(holders) - {own_id}
    if others:
        known = {stored.record.id: stored.record.name for stored in view.managers.intact()}
        names = sorted(known.get(manager_id, manager_id) for manager_id in others)
        yield unhealthy(
            Code.DATA_DAMAGED,
            f"other managers report damaged data: {', '.join(names)}",
            about("cluster"),
            step=f"see {PAGE}",
        ) | {"fixes": [fix_on("manager", names, "See which", CHECK_MANAGER)]}


def _is_wholly_damaged(view: View, kind: str) -> bool:
    if kind == Kind.SECRET_VALUE:
        return view.secret_values.is_wholly_damaged
    return kind in _WITH_NAME_ENTRY and view.table(Kind(kind)).is_wholly_damaged


def _damaged_names(view: View, kind: str) -> Iterator[str]:
    """Yield the names of the damaged objects of type `kind`, where they can be found.

    A damaged record is unreadable, so its name is taken from an intact record that refers to it.
    """
    with suppress(IntegrityError):
        if _is_wholly_damaged(view, kind):
            yield "no record of this kind is trusted"
        elif kind == Kind.SECRET_VALUE:
            for source in (*view.secrets.intact(), *view.configs.intact()):
                for version in source.record.versions:
                    if view.secret_values.is_version_damaged(source.record.id, version.number):
                        yield f"version {version.number} of {source.record.name}"
        elif kind in _WITH_NAME_ENTRY:
            table = view.table(Kind(kind))
            name_entries = (stored.record for stored in view.names.intact())
            yield from (
                name_entry.name for name_entry in name_entries if table.is_damaged(name_entry.owner)
            )
