"""The routes of reserved nodes, confined secrets and signed images."""

from strongroom.cluster.api.edge import Edge
from strongroom.cluster.api.router import Router
from strongroom.cluster.control.operations.image_signatures import ImageSignatures
from strongroom.cluster.control.operations.restrictions import Restrictions
from strongroom.cluster.control.operations.signing_keys import SigningKeys
from strongroom.cluster.control.operations.signing_policies import SigningPolicies
from strongroom.cluster.control.requests import Requests
from strongroom.cluster.protocol.api import restrictions as api
from strongroom.cluster.protocol.api import signing as signing_api


def routes(edge: Edge, requests: Requests) -> Router:
    """Return the routes that reserve a node and confine a secret."""
    restrictions = Restrictions(requests)
    router = Router(edge)
    router.read(api.preview_reservation)(restrictions.preview_reservation)
    router.write(api.update_reservation)(restrictions.reserve)
    router.read(api.preview_confinement)(restrictions.preview_confinement)
    router.write(api.update_confinement)(restrictions.confine)
    return router


def signing_routes(edge: Edge, requests: Requests) -> Router:
    """Return the routes of signing keys, signatures and signing policies."""
    keys = SigningKeys(requests)
    signatures = ImageSignatures(requests)
    policies = SigningPolicies(requests)
    router = Router(edge)
    router.write(signing_api.add_signing_key)(keys.add)
    router.read(signing_api.list_signing_keys)(keys.list)
    router.write(signing_api.remove_signing_key)(keys.remove)
    router.write(signing_api.add_image_signature)(signatures.add)
    router.read(signing_api.list_image_signatures)(signatures.list)
    router.read(signing_api.preview_withdrawal)(signatures.preview)
    router.write(signing_api.withdraw_signatures)(signatures.withdraw)
    router.read(signing_api.check_image)(signatures.check)
    router.read(signing_api.list_signing_policies)(policies.list)
    router.read(signing_api.preview_signing_policy)(policies.preview)
    router.write(signing_api.update_signing_policy)(policies.update)
    return router
