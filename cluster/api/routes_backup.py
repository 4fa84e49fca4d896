"""Routes for recovery keys, and for admitting nodes and handling lost versions after a restore."""

from strongroom.cluster.api.edge import Edge
from strongroom.cluster.api.router import Router
from strongroom.cluster.backup.creating import RecoveryKeys
from strongroom.cluster.backup.lost import LostVersions
from strongroom.cluster.control.operations.enrolment import Enrolment
from strongroom.cluster.control.requests import RequestContext, Requests, Result
from strongroom.cluster.protocol.api import enrolment as enrolment_api
from strongroom.cluster.protocol.api import lost as lost_api
from strongroom.cluster.protocol.api import recovery_keys as api


def routes(edge: Edge, requests: Requests, enrolment: Enrolment) -> Router:
    """Return the routes that manage recovery keys and that admit a node after a restore."""
    recovery_keys = RecoveryKeys(requests)
    router = Router(edge)
    router.read(api.list_recovery_keys)(recovery_keys.list)
    router.write(api.create_recovery_key)(recovery_keys.create)
    router.write(api.remove_recovery_key)(recovery_keys.remove)

    @router.write(enrolment_api.admit_node)
    async def admit_node(
        context: RequestContext, name: str, *, wait: float = 0.0
    ) -> Result[enrolment_api.AdmittedNode]:
        async with edge.waiting(context.principal, wait):
            await enrolment.wait_for_call(context.principal, name, wait)
        return await enrolment.admit_node(context, name)

    return router


def lost_version_routes(edge: Edge, lost: LostVersions) -> Router:
    """Return the routes with which an operator deals with lost versions after a restore.

    A version of a secret is lost if a node still has it, but the restored backup does not.
    """
    router = Router(edge)
    router.read(lost_api.list_lost_versions)(lost.list)
    router.write(lost_api.rotate_lost_versions)(lost.rotate)
    router.write(lost_api.discard_lost_versions)(lost.discard)
    router.write(lost_api.resume_rotations)(lost.resume)
    return router
