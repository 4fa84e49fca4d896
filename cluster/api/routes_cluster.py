"""The API routes for administering the cluster.

They cover nodes, evictions, join tokens, operators, managers, status, encryption keys, certificate
authorities and upgrades.

These routes never receive an unlock key. The client sends only data derived from the key, which
lets the cluster encrypt but not decrypt.
"""

from strongroom.cluster.api.edge import Edge, long_poll
from strongroom.cluster.api.manager_interfaces import ManagerRemover, StatusSource
from strongroom.cluster.api.router import Router
from strongroom.cluster.api.routes_join import Membership
from strongroom.cluster.control.operations.authorities import Authorities
from strongroom.cluster.control.operations.exposure import Exposure
from strongroom.cluster.control.operations.keys import Keys, RootKey, UnlockKeys
from strongroom.cluster.control.operations.node_trust import NodeTrust
from strongroom.cluster.control.operations.nodes import Evictions, Nodes
from strongroom.cluster.control.operations.operators import Operators
from strongroom.cluster.control.operations.tokens import Tokens
from strongroom.cluster.control.operations.upgrade import Upgrade
from strongroom.cluster.control.policy import Principal
from strongroom.cluster.control.requests import Requests
from strongroom.cluster.protocol.api import authorities as authority_api
from strongroom.cluster.protocol.api import exposure as exposure_api
from strongroom.cluster.protocol.api import keys as key_api
from strongroom.cluster.protocol.api import managers as manager_api
from strongroom.cluster.protocol.api import nodes as node_api
from strongroom.cluster.protocol.api import operators as operator_api
from strongroom.cluster.protocol.api import status as status_api
from strongroom.cluster.protocol.api import tokens as token_api


def key_routes(edge: Edge, keys: Keys, root_key: RootKey) -> Router:
    """Return the routes for the keys that seal the store."""
    router = Router(edge)
    router.write(key_api.rotate_key)(keys.rotate)
    router.write(key_api.start_key_epoch)(keys.start_epoch)
    router.write(key_api.reseal_records)(keys.reseal_some)
    router.read(key_api.inspect_root_key)(root_key.show)
    router.write(key_api.rotate_root_key)(root_key.rotate)
    return router


def exposure_routes(edge: Edge, exposure: Exposure, evictions: Evictions) -> Router:
    """Return the routes that show which nodes have a secret, and that evict a node."""
    router = Router(edge)
    router.read(exposure_api.locate_secret)(exposure.where)
    router.read(exposure_api.show_node_exposure)(exposure.of_node)
    router.write(exposure_api.evict_node)(evictions.evict)
    return router


def manager_routes(edge: Edge, membership: Membership, removal: ManagerRemover) -> Router:
    """Return the routes that complete a new manager's join, and that remove a manager."""
    router = Router(edge)
    router.read(manager_api.add_learner)(membership.add_learner)
    router.read(manager_api.promote_manager)(membership.promote)
    router.write(manager_api.remove_manager)(removal.remove)
    return router


def routes(
    edge: Edge, nodes: Nodes, tokens: Tokens, operators: Operators, status: StatusSource
) -> Router:
    """Return the routes for status, managers, upgrades, nodes, join tokens and operators."""
    router = Router(edge)
    router.read_own_state(status_api.read_status)(status.read)

    @router.read_own_state(manager_api.list_managers)
    async def list_managers(principal: Principal) -> manager_api.ManagerList:
        return {"managers": await status.managers(principal)}

    router.write(manager_api.finish_upgrade)(Upgrade(status.requests).finish)
    router.read(node_api.list_nodes)(nodes.list)
    router.read(node_api.inspect_node)(nodes.inspect)
    router.write(node_api.update_node)(nodes.update)
    router.write(node_api.remove_node)(nodes.remove)
    router.write(token_api.create_token)(tokens.create)
    router.read(token_api.list_tokens)(tokens.list)
    router.write(token_api.remove_token)(tokens.remove)
    router.write(operator_api.add_operator)(operators.add)
    router.write(operator_api.add_operator_again)(operators.add_again)
    router.read(operator_api.list_operators)(operators.list)
    router.write(operator_api.remove_operator)(operators.remove)
    router.read(operator_api.renew_own_certificate)(operators.renew)
    router.read(operator_api.confirm_renewal)(operators.confirm)
    return router


def authority_routes(edge: Edge, authorities: Authorities) -> Router:
    """Return the routes for the certificate authorities."""
    router = Router(edge)
    router.read(authority_api.list_authorities)(authorities.list)
    router.read(authority_api.list_anchors)(authorities.anchors)
    router.write(authority_api.rotate_authority)(authorities.rotate)
    router.write(authority_api.update_authorities)(authorities.update)
    return router


def trust_routes(edge: Edge, trust: NodeTrust) -> Router:
    """Return the route that creates a trust token, with which a node gets a new key."""
    router = Router(edge)
    router.write(token_api.create_trust_token)(trust.create_token)
    return router


def unlock_key_routes(edge: Edge, requests: Requests) -> Router:
    """Return the routes that list, verify, add, rotate and remove unlock keys."""
    keys = UnlockKeys(requests)
    router = Router(edge)

    @router.read(key_api.list_unlock_keys)
    async def list_unlock_keys(principal: Principal, *, wait: float = 0.0) -> key_api.UnlockKeyList:
        async with edge.waiting(principal, wait):
            return await long_poll(
                edge.store.view, lambda: keys.list(edge.current(principal)), _is_everywhere, wait
            )

    router.read(key_api.verify_unlock_key)(keys.verify)
    router.write(key_api.add_unlock_key)(keys.add)
    router.write(key_api.rotate_unlock_key)(keys.rotate)
    router.write(key_api.remove_unlock_key)(keys.remove)
    return router


def _is_everywhere(found: key_api.UnlockKeyList) -> bool:
    # There is always a key, but a manager adds the one of 0.1.0 a moment after an upgrade.
    return bool(found["unlock_keys"]) and not found["waiting"]
