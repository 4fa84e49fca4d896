"""Routes for running the cluster: nodes, evictions, join tokens, operators, managers, status, keys,
authorities, upgrades.

No unlock key is ever sent here, only what the cluster needs to seal to it.
"""

from collections.abc import Sequence
from datetime import timedelta

from strongroom.cluster.api.edge import Edge, long_poll
from strongroom.cluster.api.manager_interfaces import ManagerRemover, StatusSource
from strongroom.cluster.api.router import Router
from strongroom.cluster.api.routes_join import Membership
from strongroom.cluster.control.operations.authorities import Authorities
from strongroom.cluster.control.operations.exposure import Exposure, NodePage
from strongroom.cluster.control.operations.keys import Keys, RootKey, UnlockKeys
from strongroom.cluster.control.operations.nodes import Evictions, Nodes
from strongroom.cluster.control.operations.operators import Operators
from strongroom.cluster.control.operations.tokens import Tokens
from strongroom.cluster.control.operations.upgrade import Upgrade
from strongroom.cluster.control.pages import Paging
from strongroom.cluster.control.policy import Principal
from strongroom.cluster.control.requests import RequestContext, Result
from strongroom.cluster.protocol.api import authorities as authority_api
from strongroom.cluster.protocol.api import exposure as exposure_api
from strongroom.cluster.protocol.api import keys as key_api
from strongroom.cluster.protocol.api import managers as manager_api
from strongroom.cluster.protocol.api import nodes as node_api
from strongroom.cluster.protocol.api import operators as operator_api
from strongroom.cluster.protocol.api import status as status_api
from strongroom.cluster.protocol.api import tokens as token_api
from strongroom.cluster.protocol.api.enrolment import OperatorEnrolment
from strongroom.cluster.seal.unlock import UnlockKeyHalf
from strongroom.cluster.store.records import Availability, OperatorRole, TokenRole


def key_routes(edge: Edge, keys: Keys, root_key: RootKey) -> Router:
    """Return the routes for the keys that seal the store."""
    router = Router(edge)

    @router.write(key_api.rotate_key)
    async def rotate_key(context: RequestContext) -> key_api.KeyEpoch:
        return await keys.rotate(context)

    @router.read(key_api.inspect_root_key)
    async def inspect_root_key(principal: Principal) -> key_api.RootKeyState:
        return root_key.show(principal)

    @router.write(key_api.rotate_root_key)
    async def rotate_root_key(
        context: RequestContext, *, again: bool = False
    ) -> Result[key_api.RootKeyRotation]:
        return await root_key.rotate(context, again=again)

    return router


def exposure_routes(edge: Edge, exposure: Exposure, evictions: Evictions) -> Router:
    """Return the routes on where secrets are, and on evictions."""
    router = Router(edge)

    @router.read(exposure_api.locate_secret)
    async def locate_secret(
        principal: Principal,
        name: str,
        *,
        version: int | None = None,
        nodes: int | None = None,
        nodes_after: str = "",
        node: str = "",
    ) -> exposure_api.SecretExposure:
        page = NodePage(nodes, nodes_after, node) if nodes is not None else None
        return exposure.where(principal, name, version, page)

    @router.read(exposure_api.list_deliveries)
    async def list_deliveries(
        principal: Principal,
        *,
        limit: int = 20,
        after: str = "",
        prefix: str = "",
        contains: str = "",
        label: Sequence[str] = (),
        delivered: bool = False,
        node: str = "",
        nodes_after: str = "",
    ) -> exposure_api.DeliveryMatrix:
        return exposure.matrix(
            principal,
            Paging(limit, after),
            prefix=prefix,
            contains=contains,
            labels=label,
            only_delivered=delivered,
            node=node,
            nodes_after=nodes_after,
        )

    @router.read(exposure_api.show_node_exposure)
    async def show_node_exposure(principal: Principal, name: str) -> exposure_api.NodeExposure:
        return exposure.of_node(principal, name)

    @router.write(exposure_api.evict_node)
    async def evict_node(
        context: RequestContext, name: str, *, body: exposure_api.Eviction
    ) -> Result[exposure_api.EvictionReport]:
        return await evictions.evict(context, name, rotate=body.rotate)

    return router


def manager_routes(edge: Edge, membership: Membership, removal: ManagerRemover) -> Router:
    """Return the routes for joining managers and for removals."""
    router = Router(edge)

    @router.read(manager_api.add_learner)
    async def add_learner(
        principal: Principal, *, body: manager_api.LearnerRequest
    ) -> manager_api.EngineMembers:
        return await membership.add_learner(principal, fresh=body.fresh)

    @router.read(manager_api.promote_manager)
    async def promote_manager(principal: Principal) -> manager_api.PromotedManager:
        return await membership.promote(principal)

    @router.write(manager_api.remove_manager)
    async def remove_manager(
        context: RequestContext, name: str
    ) -> Result[manager_api.RemovedManager]:
        return await removal.remove(context, name)

    return router


def routes(
    edge: Edge,
    nodes: Nodes,
    tokens: Tokens,
    operators: Operators,
    upgrade: Upgrade,
    status: StatusSource,
) -> Router:
    """Return the routes for running the cluster."""
    router = Router(edge)

    @router.read_own_state(status_api.read_status)
    async def read_status(principal: Principal) -> status_api.Status:
        return await status.read(principal)

    @router.read_own_state(manager_api.list_managers)
    async def list_managers(principal: Principal) -> manager_api.ManagerList:
        return {"managers": await status.managers(principal)}

    @router.write(manager_api.finish_upgrade)
    async def finish_upgrade(context: RequestContext) -> manager_api.StoreFormat:
        return await upgrade.finish(context)

    @router.read(node_api.list_nodes)
    async def list_nodes(
        principal: Principal, *, limit: int | None = None, after: str = "", name: str = ""
    ) -> node_api.NodeList:
        page = nodes.list(principal, Paging(limit, after), name)
        return {"nodes": page.entries, **page.continuation()}

    @router.read(node_api.inspect_node)
    async def inspect_node(principal: Principal, name: str) -> node_api.NodeDetails:
        return nodes.inspect(principal, name)

    @router.write(node_api.update_node)
    async def update_node(
        context: RequestContext, name: str, *, body: node_api.NodeChange
    ) -> Result[node_api.NodeUpdated]:
        return await nodes.update(
            context,
            name,
            add_labels=body.add_labels,
            remove_labels=body.remove_labels,
            availability=Availability(body.availability) if body.availability else None,
        )

    @router.write(node_api.remove_node)
    async def remove_node(context: RequestContext, name: str) -> Result[node_api.NodeRemoved]:
        return await nodes.remove(context, name)

    @router.write(token_api.create_token)
    async def create_token(
        context: RequestContext, *, body: token_api.TokenDraft
    ) -> Result[token_api.NewToken]:
        return await tokens.create(
            context,
            TokenRole(body.role),
            timedelta(seconds=body.ttl_s),
            uses=body.uses,
            name=body.name,
            networks=body.networks,
            drained=body.drained,
            reserved_for=body.reserved_for,
        )

    @router.read(token_api.list_tokens)
    async def list_tokens(principal: Principal) -> token_api.TokenList:
        return {"tokens": tokens.list(principal)}

    @router.write(token_api.remove_token)
    async def remove_token(
        context: RequestContext, token_id: str
    ) -> Result[token_api.RemovedToken]:
        return await tokens.remove(context, token_id)

    @router.write(operator_api.add_operator)
    async def add_operator(
        context: RequestContext, *, body: operator_api.OperatorDraft
    ) -> Result[operator_api.NewOperator]:
        return await operators.add(context, body.name, OperatorRole(body.role), body.labels)

    @router.read(operator_api.list_operators)
    async def list_operators(principal: Principal) -> operator_api.OperatorList:
        return {"operators": operators.list(principal)}

    @router.write(operator_api.remove_operator)
    async def remove_operator(
        context: RequestContext, name: str
    ) -> Result[operator_api.RemovedOperator]:
        return await operators.remove(context, name)

    @router.read(operator_api.renew_own_certificate)
    async def renew_own_certificate(
        principal: Principal, *, body: operator_api.SigningRequest
    ) -> OperatorEnrolment:
        return await operators.renew(principal, body.csr)

    return router


def authority_routes(edge: Edge, authorities: Authorities) -> Router:
    """Return the routes for the certificate authorities."""
    router = Router(edge)

    @router.read(authority_api.list_authorities)
    async def list_authorities(principal: Principal) -> authority_api.AuthorityList:
        return {"authorities": await authorities.list(principal)}

    @router.read(authority_api.list_anchors)
    async def list_anchors(principal: Principal) -> authority_api.AnchorList:
        return {"anchors": list(authorities.anchors(principal))}

    @router.write(authority_api.rotate_authority)
    async def rotate_authority(
        context: RequestContext, role: str
    ) -> Result[authority_api.AuthorityRotation]:
        return await authorities.rotate(context, role)

    return router


def unlock_key_routes(edge: Edge, keys: UnlockKeys) -> Router:
    """Return the routes of unlock keys."""
    router = Router(edge)

    @router.read(key_api.list_unlock_keys)
    async def list_unlock_keys(principal: Principal, *, wait: float = 0.0) -> key_api.UnlockKeyList:
        async with edge.waiting(principal, wait):
            return await long_poll(
                edge.store.view, lambda: keys.list(edge.current(principal)), _is_everywhere, wait
            )

    @router.read(key_api.verify_unlock_key)
    async def verify_unlock_key(
        principal: Principal, *, body: key_api.UnlockKeyDraft
    ) -> key_api.UnlockKeyVerdict:
        return keys.verify(principal, _half_of(body))

    @router.write(key_api.add_unlock_key)
    async def add_unlock_key(
        context: RequestContext, name: str, *, body: key_api.UnlockKeyDraft
    ) -> Result[key_api.ChangedUnlockKey]:
        return await keys.add(context, name, _half_of(body))

    @router.write(key_api.rotate_unlock_key)
    async def rotate_unlock_key(
        context: RequestContext, name: str, *, body: key_api.UnlockKeyDraft
    ) -> Result[key_api.ChangedUnlockKey]:
        return await keys.rotate(context, name, _half_of(body))

    @router.write(key_api.remove_unlock_key)
    async def remove_unlock_key(
        context: RequestContext, name: str
    ) -> Result[key_api.ChangedUnlockKey]:
        return await keys.remove(context, name)

    return router


def _half_of(body: key_api.UnlockKeyDraft) -> UnlockKeyHalf:
    return UnlockKeyHalf(body.public_key, body.verifier)


def _is_everywhere(found: key_api.UnlockKeyList) -> bool:
    # There is always a key, but a manager adds the one of 0.1.0 a moment after an upgrade.
    return bool(found["unlock_keys"]) and not found["waiting"]
