"""Routes for what nodes and databases have that a restored store lacks."""

from strongroom.cluster.api.edge import Edge
from strongroom.cluster.api.router import Router
from strongroom.cluster.backup.lost import LostVersions
from strongroom.cluster.backup.lost_credentials import LostCredentials
from strongroom.cluster.control.policy import Principal
from strongroom.cluster.control.requests import RequestContext, Result
from strongroom.cluster.protocol.api import lost as api


def routes(edge: Edge, lost: LostVersions, credentials: LostCredentials) -> Router:
    """Return the routes of `strongroom backup lost`."""
    router = Router(edge)

    @router.read(api.list_lost_versions)
    async def list_lost_versions(principal: Principal) -> api.LostList:
        return lost.list(principal)

    @router.write(api.rotate_lost_versions)
    async def rotate_lost_versions(context: RequestContext) -> api.LostList:
        return await lost.rotate(context)

    @router.write(api.discard_lost_versions)
    async def discard_lost_versions(context: RequestContext, *, body: api.Discard) -> api.Discarded:
        return await lost.discard(context.principal, body)

    @router.write(api.resume_rotations)
    async def resume_rotations(context: RequestContext) -> Result[api.Resumed]:
        return await lost.resume(context)

    @router.read(api.list_lost_credentials)
    async def list_lost_credentials(principal: Principal) -> api.LostCredentialList:
        return await credentials.list(principal)

    @router.write(api.revoke_lost_credential)
    async def revoke_lost_credential(
        context: RequestContext, *, body: api.Revocation
    ) -> api.LostCredential:
        return await credentials.revoke(context, body.credential)

    return router
