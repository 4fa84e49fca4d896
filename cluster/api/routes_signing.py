"""The routes of signed images: keys, signatures, withdrawals, policies and checks."""

from strongroom.cluster.api.edge import Edge
from strongroom.cluster.api.router import Router
from strongroom.cluster.control.operations.image_signatures import ImageSignatures
from strongroom.cluster.control.operations.signing_keys import SigningKeys
from strongroom.cluster.control.operations.signing_policies import SigningPolicies
from strongroom.cluster.protocol.api import signing as api


def key_routes(edge: Edge, keys: SigningKeys) -> Router:
    """Return the routes of signing keys."""
    router = Router(edge)
    router.write(api.add_signing_key)(keys.add)
    router.read(api.list_signing_keys)(keys.list)
    router.write(api.remove_signing_key)(keys.remove)
    return router


def signature_routes(edge: Edge, signatures: ImageSignatures) -> Router:
    """Return the routes of signatures."""
    router = Router(edge)
    router.write(api.add_image_signature)(signatures.add)
    router.read(api.list_image_signatures)(signatures.list)
    router.read(api.preview_withdrawal)(signatures.preview)
    router.write(api.withdraw_signatures)(signatures.withdraw)
    router.read(api.check_image)(signatures.check)
    return router


def policy_routes(edge: Edge, policies: SigningPolicies) -> Router:
    """Return the routes of signing policies."""
    router = Router(edge)
    router.read(api.list_signing_policies)(policies.list)
    router.read(api.preview_signing_policy)(policies.preview)
    router.write(api.update_signing_policy)(policies.update)
    return router
