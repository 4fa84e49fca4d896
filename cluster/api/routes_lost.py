"""Routes for what nodes and databases have that a restored store lacks."""

from strongroom.cluster.api.edge import Edge
from strongroom.cluster.api.router import Router
from strongroom.cluster.backup.lost import LostVersions
from strongroom.cluster.backup.lost_credentials import LostCredentials
from strongroom.cluster.protocol.api import lost as api


def routes(edge: Edge, lost: LostVersions, credentials: LostCredentials) -> Router:
    """Return the routes of `strongroom backup lost`."""
    router = Router(edge)
    router.read(api.list_lost_versions)(lost.list)
    router.write(api.rotate_lost_versions)(lost.rotate)
    router.write(api.discard_lost_versions)(lost.discard)
    router.write(api.resume_rotations)(lost.resume)
    router.read(api.list_lost_credentials)(credentials.list)
    router.write(api.revoke_lost_credential)(credentials.revoke)
    return router
