"""Adds single sign-on to a manager: the API routes and the periodic check of LDAP accounts."""

import asyncio
from typing import Final

from strongroom.cluster.control.duties.reconcile_loop import DutyHolder, changes_of
from strongroom.cluster.features.sign_on.ldap.findings import directory_findings
from strongroom.cluster.manager.feature_interfaces import FeatureRoutes, ManagerParts, Routers
from strongroom.cluster.store.records.cluster import SIGN_ON_ID
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.view import View


def _load(parts: ManagerParts) -> Routers:
    from strongroom.cluster.features.sign_on.routes import create_routers

    return create_routers(parts)


ROUTES: Final = FeatureRoutes(_load, "/v1/(sign-on|operators/[^/]+/admit)", join_paths="/v1/login")
FINDINGS: Final = (directory_findings,)


async def check_directory(holder: DutyHolder) -> None:
    """Periodically check the operators' LDAP accounts, once LDAP sign-on is in use.

    Until then, this duty only waits, and does not import `ldap/check.py`.
    """
    await _wait_for_directory(holder.store.view)
    from strongroom.cluster.features.sign_on.ldap.check import DirectoryDuty

    await DirectoryDuty(holder).run()


async def _wait_for_directory(view: View) -> None:
    """Wait until LDAP sign-on is configured, or there are failed-login counters to clean up."""
    changed, concerns = asyncio.Event(), changes_of(Kind.SIGN_ON, Kind.FAILED_LOGINS)
    unsubscribe = view.subscribe(lambda change: changed.set() if concerns(change) else None)
    try:
        while True:
            stored = view.sign_on.get(SIGN_ON_ID)
            if (stored and stored.record.directory) or any(view.failed_logins.intact()):
                return
            await changed.wait()
            changed.clear()
    finally:
        unsubscribe()
