"""The route on the admin socket by which `strongroom doctor` gets a manager's checks."""

from collections.abc import Callable

from fastapi import Request

from strongroom.cluster.api.router import Router
from strongroom.cluster.control.issuing import get_cluster
from strongroom.cluster.manager.feature_interfaces import ManagerParts
from strongroom.cluster.protocol.api import admin as api
from strongroom.cluster.protocol.api.copied import copy_fields


def create_routes(get_parts: Callable[[], ManagerParts]) -> Router:
    """Return the admin socket route that checks certificates and clocks for `doctor`.

    Calling `get_parts` raises an error while the manager is locked.
    """
    router = Router()

    @router.public(api.check_members)
    async def check_members(_request: Request) -> api.MemberCheckList:
        from strongroom.cluster.features.doctor.manager.members import MemberChecks

        cases = get_parts().cases
        requests, own = cases.requests, cases.manager_id
        view = requests.store.view
        checks = await MemberChecks(view, get_cluster(view).trust_domain, requests.clock, own).run()
        return {"checks": [copy_fields(check, api.MemberCheck) for check in checks]}

    return router
